// The bindings of the world `parameterized` in parameters.wit.

package parameters

import (
	"strings"
	"structs"

	"my-key-store/sdk/internal/abi"
)

// An option<list<u8>>.
type option struct {
	_      structs.HostLayout
	isSome bool
	value  abi.Span
}

// Where the import returns its result. The stack will not do: it can move while the host calls cabi_realloc.
var returned option

//go:wasmimport my-key-store:parameters/parameters@0.1.0 get
func get(name string, into *option)

func init() {
	read = func(name string) ([]byte, bool) {
		get(strings.ToValidUTF8(name, "\uFFFD"), &returned)
		if !returned.isSome {
			return nil, false
		}
		return returned.value.Bytes(), true
	}
}
