package main

import (
	"testing"

	"my-key-store/sdk/resolver"
)

func TestEveryLineIsThereOnce(t *testing.T) {
	verdict := resolve(nil, []resolver.Sibling{{Value: []byte("milk\nbread")}, {Value: []byte("milk\ntea")}})
	if merged, _ := verdict.(resolver.Merged); string(merged) != "bread\nmilk\ntea" {
		t.Errorf("got %q", verdict)
	}
}
