// Package datatype makes a Go program a data type (CRDT): clients send operations, and nodes merge states.
package datatype

// DataType describes a plugin. Only Sample may be nil.
//
// The law check expects equal bytes for equal states, so sort what comes from a map. If a library does not allow
// that, use the package meaning.
type DataType struct {
	// Name has 1 to 64 of a-z, 0-9 and "-".
	Name    string
	Version string
	// Update applies an operation. The state is nil if the key does not exist. Merging the old state into the new one
	// must change nothing. An error refuses the operation, and the client gets its text.
	Update func(ctx Context, state, op []byte) (Effect, error)
	// Merge joins one or more states. It must be commutative, associative and idempotent.
	Merge func(states [][]byte) ([]byte, error)
	// Query answers a client. An empty question asks for the whole value.
	Query func(state, question []byte) ([]byte, error)
	// Validate refuses bytes that neither Update nor Merge can return.
	Validate func(state []byte) error
	// Sample returns a typical operation for the law check. The same seed must give the same operation.
	Sample func(seed uint64) []byte
}

// Context identifies one update. During Update, time.Now, crypto/rand and math/rand follow from it. So random ids
// differ between updates, but they are no secrets.
type Context struct {
	// Node, Incarnation and Counter are the unique id of the update. The state includes all earlier updates of this
	// key with the same Node and Incarnation.
	Node, Incarnation, Counter uint64
	// Now has 48 bits of Unix milliseconds, then a counter of 16 bits.
	Now uint64
}

// Effect is the result of an update.
type Effect struct {
	// State is the whole new state.
	State []byte
	// Reply goes to the client, unless it is nil.
	Reply []byte
}

var exported DataType

// Export makes d the plugin of this program. Call it in func init.
func Export(d DataType) {
	exported = d
}
