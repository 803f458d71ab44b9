// The bindings of the world `value-resolver` in resolver.wit.

package resolver

import (
	"slices"
	"structs"

	"my-key-store/sdk/internal/abi"
)

// The answer of `by-metadata` that makes the host call `by-value`.
const askByValue = 0xffffffff

// The cases of the variant `verdict`.
const (
	caseKeep = iota
	caseKeepSome
	caseKeepAll
	caseMerged
)

// The record `sibling`.
type metadata struct {
	_                                   structs.HostLayout
	node, incarnation, counter, written uint64
	size                                uint32
	tombstone                           bool
	digest                              uint64
}

// Where imports return their lists. The stack will not do: it can move while the host calls cabi_realloc.
var returned abi.Span

//go:wasmimport my-key-store:resolver/siblings@0.1.1 key
func readKey(into *abi.Span)

//go:wasmimport my-key-store:resolver/siblings@0.1.1 value
func readValue(row uint32, into *abi.Span)

//go:wasmexport my-key-store:resolver/resolve@0.1.1#describe
func describe() uint32 {
	return abi.Describe(exported.Name, exported.Version)
}

// The parameters are the addresses and lengths of eight lists. The first list has one item for each conflict.
//
//go:wasmexport my-key-store:resolver/resolve@0.1.1#by-metadata
func byMetadata(_, conflicts, _, _, _, _, _, _, _, _, _, _, _, _, _, _ uint32) uint32 {
	return abi.Call(func(r *abi.Result) {
		r.Words(slices.Repeat([]uint32{askByValue}, int(conflicts)))
	})
}

//go:wasmexport my-key-store:resolver/settle@0.1.1#when
func when() uint32 {
	return uint32(exported.When)
}

//go:wasmexport my-key-store:resolver/settle@0.1.1#by-value
func byValue(versions, count uint32) uint32 {
	return abi.Call(func(r *abi.Result) {
		siblings := make([]Sibling, count)
		for row, v := range abi.Slice[metadata](versions, count) {
			readValue(uint32(row), &returned)
			siblings[row] = Sibling{v.node, v.incarnation, v.counter, v.written, v.tombstone, returned.Bytes()}
		}
		readKey(&returned)
		appendVerdict(r, exported.Resolve(returned.Bytes(), siblings))
	})
}

func appendVerdict(r *abi.Result, verdict Verdict) {
	switch verdict := verdict.(type) {
	case Keep:
		r.Word(caseKeep)
		r.Word(uint32(verdict))
	case KeepSome:
		rows := make([]uint32, len(verdict))
		for i, row := range verdict {
			rows[i] = uint32(row)
		}
		r.Word(caseKeepSome)
		r.Words(rows)
	case KeepAll:
		r.Word(caseKeepAll)
	case Merged:
		r.Word(caseMerged)
		r.Bytes(verdict)
	default:
		panic("Resolve must return Keep, KeepSome, KeepAll or Merged")
	}
}

//go:wasmexport my-key-store:resolver/settle@0.1.1#sample
func sample(seed uint64) uint32 {
	return abi.Sample(exported.Sample, seed)
}
