// The plugin {name} is a data type (CRDT): a set of words that only grows.
//
// Clients change values by operations, and nodes merge them. A merge must be commutative, associative and idempotent.
package main

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"

	"my-key-store/sdk/datatype"
)

func init() {
	datatype.Export(datatype.DataType{
		Name:     "{name}",
		Version:  "0.1.0",
		Update:   update,
		Merge:    merge,
		Query:    query,
		Validate: validate,
		Sample:   sample,
	})
}

// encode sorts the words, so that equal sets have equal bytes. If your states can't, see sdk/meaning.
func encode(words []string) []byte {
	slices.Sort(words)
	return []byte(strings.Join(slices.Compact(words), " "))
}

func decode(state []byte) []string {
	return strings.Fields(string(state))
}

func update(_ datatype.Context, state, op []byte) (datatype.Effect, error) {
	args := strings.Fields(string(op))
	if len(args) != 2 || args[0] != "add" {
		return datatype.Effect{}, errors.New("write `add WORD`")
	}
	return datatype.Effect{State: encode(append(decode(state), args[1]))}, nil
}

func merge(states [][]byte) ([]byte, error) {
	var words []string
	for _, state := range states {
		words = append(words, decode(state)...)
	}
	return encode(words), nil
}

func query(state, question []byte) ([]byte, error) {
	switch string(question) {
	case "":
		return state, nil
	case "count":
		return fmt.Append(nil, len(decode(state))), nil
	default:
		return nil, errors.New("ask nothing, for all words, or `count`")
	}
}

func validate(state []byte) error {
	if !bytes.Equal(encode(decode(state)), state) {
		return errors.New("the state is no sorted set of words")
	}
	return nil
}

// sample makes operations for the law check.
func sample(seed uint64) []byte {
	return fmt.Appendf(nil, "add word-%d", seed%5)
}

// Go requires a main, but a plugin never runs it.
func main() {}
