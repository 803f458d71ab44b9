// The bindings of documents.wit.

package documents

import "my-key-store/sdk/internal/abi"

//go:wasmexport my-key-store:documents/documents@0.1.0#replacement
func replacement(value, valueLen uint32) uint32 {
	return abi.Call(func(r *abi.Result) {
		r.BytesOrError(exported(abi.Slice[byte](value, valueLen)))
	})
}
