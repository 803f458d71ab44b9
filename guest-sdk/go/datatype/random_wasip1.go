// Go seeds math/rand when an instance starts, before the context of an update is known. All updates would draw the
// same numbers. So both versions of the package get the source that crypto/rand has. They offer no function for that,
// so this file needs -ldflags=-checklinkname=0, which `mks plugin build` passes.

package datatype

import (
	randv1 "math/rand"
	"math/rand/v2"
	"sync/atomic"
	_ "unsafe" // for go:linkname
)

//go:linkname generatorV1 math/rand.globalRandGenerator
var generatorV1 atomic.Pointer[randv1.Rand]

//go:linkname generatorV2 math/rand/v2.globalRand
var generatorV2 *rand.Rand

//go:wasmimport wasi_snapshot_preview1 random_get
//go:noescape
func randomGet(into *uint64, size uint32) uint32

type wasiSource struct{ draws int }

func (s *wasiSource) Uint64() (bits uint64) {
	s.draws++
	randomGet(&bits, 8)
	return bits
}

func (s *wasiSource) Int63() int64 { return int64(s.Uint64() >> 1) }

func (s *wasiSource) Seed(int64) {}

func init() {
	source := new(wasiSource)
	generatorV1.Store(randv1.New(source))
	generatorV2 = rand.New(source)
	// A later release of Go may rename the two variables.
	randv1.Uint64()
	rand.Uint64()
	if source.draws != 2 {
		println("with this release of Go, math/rand repeats its numbers in each update; use crypto/rand")
	}
}
