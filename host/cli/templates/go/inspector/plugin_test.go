package main

import (
	"reflect"
	"testing"

	"my-key-store/sdk/inspector"
	"my-key-store/sdk/parameters"
)

func TestLongValuesAreRejectedAndLinesAreChosen(t *testing.T) {
	parameters.SetForTest(map[string]string{"max-bytes": "10"})
	for _, c := range []struct {
		argument, value string
		want            inspector.Finding
	}{
		{"", "milk\nbread", inspector.Keep{}},
		{"", "milk\nbutter", inspector.Reject("the value is longer than max-bytes, which is 10")},
		{"read", "milk\nbread", inspector.Replace("bread")},
		{"tea", "milk\nbread", inspector.Reject("no line contains the argument")},
	} {
		decide, err := prepare([]byte(c.argument))
		if err != nil {
			t.Fatal(err)
		}
		if got := decide(inspector.Row{Value: []byte(c.value)}); !reflect.DeepEqual(got, c.want) {
			t.Errorf("%q with the argument %q: got %q, want %q", c.value, c.argument, got, c.want)
		}
	}
}
