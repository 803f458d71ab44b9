"""Gets an encoded request to a node: connections, routes, and the choice of the node."""
