package main

import (
	"testing"

	"my-key-store/sdk/datatype"
)

// apply returns the state of a new key after some operations.
func apply(t *testing.T, ops ...string) (state []byte) {
	t.Helper()
	for _, op := range ops {
		effect, err := update(datatype.Context{}, state, []byte(op))
		if err != nil {
			t.Fatalf("%s: %v", op, err)
		}
		state = effect.State
	}
	return state
}

func TestAMergeHasTheWordsOfBothReplicasOnce(t *testing.T) {
	merged, err := merge([][]byte{apply(t, "add tea", "add milk"), apply(t, "add bread", "add milk")})
	if err != nil || string(merged) != "bread milk tea" {
		t.Errorf("got %q, %v", merged, err)
	}
}
