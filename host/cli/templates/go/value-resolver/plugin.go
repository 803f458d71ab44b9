// The plugin {name} merges concurrent versions of a key.
//
// Nodes keep all versions, and a reader gets the merged value. The reader's next write replaces those versions.
// The result must follow from the versions alone, so sort what comes from a map.
package main

import (
	"bytes"
	"fmt"
	"slices"

	"my-key-store/sdk/resolver"
)

func init() {
	resolver.Export(resolver.Resolver{
		Name:    "{name}",
		Version: "0.1.0",
		When:    resolver.AtRead,
		Resolve: resolve,
		Sample:  sample,
	})
}

// resolve treats values as lists of lines, and merges them into the sorted union of their lines.
func resolve(_ []byte, siblings []resolver.Sibling) resolver.Verdict {
	var lines [][]byte
	for _, sibling := range siblings {
		for line := range bytes.SplitSeq(sibling.Value, []byte("\n")) {
			if len(line) > 0 {
				lines = append(lines, line)
			}
		}
	}
	slices.SortFunc(lines, bytes.Compare)
	return resolver.Merged(bytes.Join(slices.CompactFunc(lines, bytes.Equal), []byte("\n")))
}

// sample makes values for the law check.
func sample(seed uint64) []byte {
	return fmt.Appendf(nil, "line-%d\nline-%d", seed%5, seed%7)
}

// Go requires a main, but a plugin never runs it.
func main() {}
