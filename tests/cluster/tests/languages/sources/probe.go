// Adds operations to the template of a data type, to test the Go SDK. Its init runs after that of plugin.go.

package main

import (
	"bytes"
	cryptorand "crypto/rand"
	"fmt"
	randv1 "math/rand"
	"math/rand/v2"
	"runtime"
	"strings"
	"time"

	"my-key-store/sdk/datatype"
	"my-key-store/sdk/meaning"
)

func init() {
	datatype.Export(datatype.DataType{
		Name:     "probe",
		Version:  "0.1.0",
		Update:   probe,
		Merge:    mergeInMapOrder,
		Query:    func(state, question []byte) ([]byte, error) { return query(encode(decode(state)), question) },
		Validate: func([]byte) error { return nil },
		Sample:   sample,
	})
	meaning.Export(func(state []byte) ([]byte, error) { return encode(decode(state)), nil })
}

func probe(ctx datatype.Context, state, op []byte) (datatype.Effect, error) {
	switch string(op) {
	case "draw":
		time.Sleep(time.Hour)
		slept := time.Since(time.UnixMilli(int64(ctx.Now >> 16))).Round(time.Second)
		reply := fmt.Appendf(nil, "%v %s %d %d", slept, cryptorand.Text(), randv1.Uint64(), rand.Uint64())
		return datatype.Effect{State: state, Reply: reply}, nil
	case "add garbage":
		// If the arguments were collected, new values of their sizes would overwrite them.
		runtime.GC()
		for size := range 1000 {
			runtime.KeepAlive(bytes.Repeat([]byte("x"), size%50))
		}
	case "panic":
		panic("no rule for this")
	}
	return update(ctx, state, op)
}

func mergeInMapOrder(states [][]byte) ([]byte, error) {
	set := map[string]bool{}
	for _, word := range decode(bytes.Join(states, []byte(" "))) {
		set[word] = true
	}
	var words []string
	for word := range set {
		words = append(words, word)
	}
	return []byte(strings.Join(words, " ")), nil
}
