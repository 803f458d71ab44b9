// Package removals is for data types that keep deletes, expiry and imports in their states. If a plugin imports it, a
// delete spares later updates, a removal holds against a renewal, and an import is a write like others.
package removals

import "my-key-store/sdk/datatype"

// Removals has the functions of removals.wit. Expire and Restate must be set.
type Removals struct {
	// Clear returns what a delete leaves. Merged with any state, it removes all content that state has or has had, and
	// spares the updates that state has not seen. Only a data type that trims may leave it nil.
	Clear func(state []byte, now uint64) ([]byte, error)
	// Expire returns the start of the next value. It has no content, and keeps the removals. Merged with state, it must
	// remove nothing.
	Expire func(state []byte, now uint64) ([]byte, error)
	// Restate returns a state with the same value, as if one update with ctx had written it.
	Restate func(state []byte, ctx datatype.Context) ([]byte, error)
	// Forget returns state without what remembers the removals up to the time stable. If it is nil, they stay.
	Forget func(state []byte, stable uint64) ([]byte, error)
}

var exported Removals

// Export sets the functions of this plugin. Call it in func init.
func Export(r Removals) {
	exported = r
}
