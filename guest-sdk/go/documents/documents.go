// Package documents is for data types whose value can also be written and read as a whole. If a plugin imports it,
// its keyspaces take puts and gets.
package documents

import "errors"

var exported = func([]byte) ([]byte, error) {
	return nil, errors.New("the plugin imports the package documents, but does not call documents.Export in func init")
}

// Export sets the function that returns the operation which replaces the whole value. Call it in func init.
func Export(replacement func(value []byte) ([]byte, error)) {
	exported = replacement
}
