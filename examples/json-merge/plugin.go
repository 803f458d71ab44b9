// The plugin json-merge-go merges concurrent JSON objects field by field. For each field, the latest write wins.
package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"my-key-store/sdk/resolver"
)

func init() {
	resolver.Export(resolver.Resolver{
		Name:    "json-merge-go",
		Version: "0.1.0",
		When:    resolver.AtRead,
		Resolve: resolve,
		Sample:  sample,
	})
}

func resolve(_ []byte, siblings []resolver.Sibling) resolver.Verdict {
	live := slices.DeleteFunc(siblings, func(s resolver.Sibling) bool { return s.Tombstone })
	if len(live) == 0 {
		return resolver.KeepAll{}
	}
	slices.SortStableFunc(live, func(a, b resolver.Sibling) int { return cmp.Compare(a.Written, b.Written) })
	merged := map[string]json.RawMessage{}
	for _, sibling := range live {
		var fields map[string]json.RawMessage
		// The JSON value null is no error, and leaves the map nil.
		if err := json.Unmarshal(sibling.Value, &fields); err != nil || fields == nil {
			return resolver.KeepAll{}
		}
		maps.Copy(merged, fields)
	}
	// Marshal sorts the keys, so the order of the map does not matter.
	value, err := json.Marshal(merged)
	if err != nil {
		return resolver.KeepAll{}
	}
	return resolver.Merged(value)
}

func sample(seed uint64) []byte {
	return fmt.Appendf(nil, `{"field-%d":%d}`, seed%4, seed%5)
}

func main() {}
