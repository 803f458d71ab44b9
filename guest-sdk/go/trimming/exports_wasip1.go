// The bindings of trimming.wit.

package trimming

import "my-key-store/sdk/internal/abi"

//go:wasmexport my-key-store:trimming/trimming@0.1.0#drop-before
func dropBefore(state, stateLen uint32, cutoff uint64) uint32 {
	return abi.Call(func(r *abi.Result) {
		r.BytesOrError(exported(abi.Slice[byte](state, stateLen), cutoff))
	})
}
