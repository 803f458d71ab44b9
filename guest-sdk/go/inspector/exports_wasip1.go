// The bindings of the world `inspector` in inspector.wit.

package inspector

import "my-key-store/sdk/internal/abi"

// The cases of the variant `finding`.
const (
	caseKeep = iota
	caseReject
	caseReplace
)

//go:wasmexport my-key-store:inspector/inspect@0.1.0#describe
func describe() uint32 {
	return abi.Describe(exported.Name, exported.Version)
}

//go:wasmexport my-key-store:inspector/inspect@0.1.0#rows
func rows(argument, argumentLen, records, count uint32) uint32 {
	return abi.Call(func(r *abi.Result) {
		decide, err := exported.Prepare(abi.Slice[byte](argument, argumentLen))
		if !r.OK(err) {
			return
		}
		findings := new(abi.Result)
		for _, row := range abi.Slice[[3]abi.Span](records, count) {
			appendFinding(findings, decide(Row{row[0].Bytes(), row[1].Bytes(), row[2].Bytes()}))
		}
		r.Items(findings, int(count))
	})
}

func appendFinding(r *abi.Result, finding Finding) {
	switch finding := finding.(type) {
	case Keep:
		r.Word(caseKeep)
		r.Bytes(nil) // All items of a list have the same size.
	case Reject:
		r.Word(caseReject)
		r.Text(string(finding))
	case Replace:
		r.Word(caseReplace)
		r.Bytes(finding)
	default:
		panic("a finding must be Keep, Reject or Replace")
	}
}
