// The bindings of removals.wit.

package removals

import (
	"my-key-store/sdk/datatype"
	"my-key-store/sdk/internal/abi"
)

//go:wasmexport my-key-store:removals/removals@0.1.0#clear
func clearState(state, stateLen uint32, now uint64) uint32 {
	return abi.Call(func(r *abi.Result) {
		r.BytesOrError(exported.Clear(abi.Slice[byte](state, stateLen), now))
	})
}

//go:wasmexport my-key-store:removals/removals@0.1.0#expire
func expire(state, stateLen uint32, now uint64) uint32 {
	return abi.Call(func(r *abi.Result) {
		r.BytesOrError(exported.Expire(abi.Slice[byte](state, stateLen), now))
	})
}

//go:wasmexport my-key-store:removals/removals@0.1.0#restate
func restate(state, stateLen uint32, node, incarnation, counter, now uint64) uint32 {
	return abi.Call(func(r *abi.Result) {
		ctx := datatype.Context{Node: node, Incarnation: incarnation, Counter: counter, Now: now}
		r.BytesOrError(exported.Restate(abi.Slice[byte](state, stateLen), ctx))
	})
}

//go:wasmexport my-key-store:removals/removals@0.1.0#forget
func forget(state, stateLen uint32, stable uint64) uint32 {
	return abi.Call(func(r *abi.Result) {
		if exported.Forget == nil {
			r.BytesOrError(abi.Slice[byte](state, stateLen), nil)
			return
		}
		r.BytesOrError(exported.Forget(abi.Slice[byte](state, stateLen), stable))
	})
}
