// The bindings of the world `datatype` in datatype.wit.

package datatype

import "my-key-store/sdk/internal/abi"

//go:wasmexport my-key-store:datatype/crdt@0.1.0#describe
func describe() uint32 {
	return abi.Describe(exported.Name, exported.Version)
}

//go:wasmexport my-key-store:datatype/crdt@0.1.0#update
func update(node, incarnation, counter, now uint64, hasState, state, stateLen, op, opLen uint32) uint32 {
	return abi.Call(func(r *abi.Result) {
		var old []byte
		if hasState != 0 {
			old = abi.Slice[byte](state, stateLen)
		}
		effect, err := exported.Update(Context{node, incarnation, counter, now}, old, abi.Slice[byte](op, opLen))
		if r.OK(err) {
			r.Bytes(effect.State)
			r.Option(nil) // Nodes use no delta.
			r.Option(effect.Reply)
		}
	})
}

//go:wasmexport my-key-store:datatype/crdt@0.1.0#merge
func merge(spans, count uint32) uint32 {
	return abi.Call(func(r *abi.Result) {
		states := make([][]byte, count)
		for i, span := range abi.Slice[abi.Span](spans, count) {
			states[i] = span.Bytes()
		}
		r.BytesOrError(exported.Merge(states))
	})
}

//go:wasmexport my-key-store:datatype/crdt@0.1.0#query
func query(state, stateLen, question, questionLen uint32) uint32 {
	return abi.Call(func(r *abi.Result) {
		r.BytesOrError(exported.Query(abi.Slice[byte](state, stateLen), abi.Slice[byte](question, questionLen)))
	})
}

//go:wasmexport my-key-store:datatype/crdt@0.1.0#validate
func validate(state, stateLen uint32) uint32 {
	return abi.Call(func(r *abi.Result) {
		r.OK(exported.Validate(abi.Slice[byte](state, stateLen)))
	})
}

//go:wasmexport my-key-store:datatype/crdt@0.1.0#sample
func sample(seed uint64) uint32 {
	return abi.Sample(exported.Sample, seed)
}
