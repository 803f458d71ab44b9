// Package meaning is for data types whose equal states can have different bytes. If a plugin imports it, the law check
// compares the meanings of states instead of their bytes.
package meaning

import "errors"

var exported = func([]byte) ([]byte, error) {
	return nil, errors.New("the plugin imports the package meaning, but does not call meaning.Export in func init")
}

// Export sets the function that says what a state means. Call it in func init.
//
// Two states must have equal meanings exactly if no operation, merge or query can tell them apart.
func Export(of func(state []byte) ([]byte, error)) {
	exported = of
}
