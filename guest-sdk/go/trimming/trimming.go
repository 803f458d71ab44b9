// Package trimming is for data types that can tell old content from new. If a plugin imports it, content that is
// written after a delete survives that delete, and the counter of each update equals its time.
package trimming

import "errors"

var exported = func([]byte, uint64) ([]byte, error) {
	return nil, errors.New("the plugin imports the package trimming, but does not call trimming.Export in func init")
}

// Export sets the function that returns a state without the content of all updates whose time was below cutoff. Call it
// in func init.
//
// Trimming two states and merging them must equal merging them and trimming the result.
func Export(dropBefore func(state []byte, cutoff uint64) ([]byte, error)) {
	exported = dropBefore
}
