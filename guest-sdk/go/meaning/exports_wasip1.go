// The bindings of meaning.wit.

package meaning

import "my-key-store/sdk/internal/abi"

//go:wasmexport my-key-store:meaning/meaning@0.1.0#of
func of(state, stateLen uint32) uint32 {
	return abi.Call(func(r *abi.Result) {
		r.BytesOrError(exported(abi.Slice[byte](state, stateLen)))
	})
}
