// The bindings of the world `checking` in parameters.wit.

package configured

import "my-key-store/sdk/internal/abi"

//go:wasmexport my-key-store:parameters/configured@0.1.0#check
func check() uint32 {
	return abi.Call(func(r *abi.Result) {
		r.OK(exported())
	})
}
