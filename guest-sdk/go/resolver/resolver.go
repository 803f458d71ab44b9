// Package resolver makes a Go program a plugin that resolves conflicts by the values of their versions.
package resolver

// Resolver describes a plugin. Only Sample may be nil.
type Resolver struct {
	// Name has 1 to 64 of a-z, 0-9 and "-".
	Name    string
	Version string
	When    Moment
	// Resolve decides one conflict. Each node runs it, so the verdict must follow from the arguments alone.
	Resolve func(key []byte, siblings []Sibling) Verdict
	// Sample returns a typical value for the law check. The same seed must give the same value.
	Sample func(seed uint64) []byte
}

// Moment says when nodes run a resolver.
type Moment uint32

const (
	// AtWrite resolves a conflict on each owner, which stores the result.
	AtWrite Moment = iota
	// AtRead keeps all versions, and resolves them for each reader.
	AtRead
)

// Sibling is one of the concurrent versions of a key.
type Sibling struct {
	// Node, Incarnation and Counter are the unique id of the write. A resolver gets the siblings in this order.
	Node, Incarnation, Counter uint64
	// Written has 48 bits of Unix milliseconds, then a counter of 16 bits.
	Written uint64
	// Tombstone marks a delete, whose Value is empty.
	Tombstone bool
	Value     []byte
}

// Verdict is one of Keep, KeepSome, KeepAll and Merged.
type Verdict interface{ verdict() }

// Keep keeps only the sibling that Resolve got at this index.
type Keep int

// KeepSome keeps the siblings that Resolve got at these indexes. There must be at least one, in ascending order.
type KeepSome []int

// KeepAll leaves the conflict to the client.
type KeepAll struct{}

// Merged replaces all siblings with this value.
type Merged []byte

func (Keep) verdict()     {}
func (KeepSome) verdict() {}
func (KeepAll) verdict()  {}
func (Merged) verdict()   {}

var exported Resolver

// Export makes r the plugin of this program. Call it in func init.
func Export(r Resolver) {
	exported = r
}
