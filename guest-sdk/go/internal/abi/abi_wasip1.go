// Package abi moves values between Go and the host, by the canonical ABI of WebAssembly components.
//
// The host knows values by their addresses, which the garbage collector does not see. So this package refers to each
// such value for as long as the host needs it.
package abi

import (
	"fmt"
	"strings"
	"unsafe"
)

var (
	// The memory that the host has asked for since the last call ended.
	arguments [][]uint64
	// The result of the last call. The host reads it before the next call begins.
	result Result
	// The host searches the memory for this text after a trap.
	panicText string
)

//go:wasmexport cabi_realloc
func realloc(old, oldSize, _, size uint32) uint32 {
	// Words of 64 bits satisfy every alignment.
	block := make([]uint64, size/8+1)
	arguments = append(arguments, block)
	address := addressOf(block)
	copy(Slice[byte](address, size), Slice[byte](old, oldSize))
	return address
}

func addressOf[T any](items []T) uint32 {
	return uint32(uintptr(unsafe.Pointer(unsafe.SliceData(items))))
}

// Slice returns a list that the host has written. The result is never nil.
func Slice[T any](address, length uint32) []T {
	if length == 0 {
		return []T{}
	}
	return unsafe.Slice((*T)(unsafe.Add(nil, address)), length)
}

// Span is the address and the length of a list of bytes.
type Span [2]uint32

// Bytes returns the list.
func (s Span) Bytes() []byte {
	return Slice[byte](s[0], s[1])
}

// Call runs the body of an export, and returns the address of its result.
func Call(body func(*Result)) uint32 {
	defer func() {
		if reason := recover(); reason != nil {
			panicText = fmt.Sprintf("%cmks-panic%cpanic: %v%c", 1, 2, reason, 3)
			// The runtime prints the stack, and exits.
			panic(reason)
		}
	}()
	result = Result{}
	body(&result)
	arguments = nil
	return addressOf(result.words)
}

// Result is the value that an export returns. Each method appends a field.
type Result struct {
	words []uint32
	lists []any
}

// Word appends a number, or the case of a variant.
func (r *Result) Word(word uint32) {
	r.words = append(r.words, word)
}

// Words appends a list<u32>.
func (r *Result) Words(list []uint32) {
	r.lists = append(r.lists, list)
	r.words = append(r.words, addressOf(list), uint32(len(list)))
}

// Bytes appends a list<u8>.
func (r *Result) Bytes(list []byte) {
	r.lists = append(r.lists, list)
	r.words = append(r.words, addressOf(list), uint32(len(list)))
}

// Items appends a list of count records or variants. All of them must have the same number of words in items.
func (r *Result) Items(items *Result, count int) {
	r.lists = append(r.lists, items)
	r.words = append(r.words, addressOf(items.words), uint32(count))
}

// Text appends a string, which the host accepts only as UTF-8.
func (r *Result) Text(text string) {
	r.Bytes([]byte(strings.ToValidUTF8(text, "\uFFFD")))
}

// Option appends an option<list<u8>>, in which nil is none.
func (r *Result) Option(list []byte) {
	if list == nil {
		r.Word(0)
	} else {
		r.Word(1)
	}
	r.Bytes(list)
}

// OK begins a result<T, string>. If it returns true, the caller appends the T.
func (r *Result) OK(err error) bool {
	if err != nil {
		r.Word(1)
		r.Text(err.Error())
		return false
	}
	r.Word(0)
	return true
}

// BytesOrError appends a result<list<u8>, string>.
func (r *Result) BytesOrError(list []byte, err error) {
	if r.OK(err) {
		r.Bytes(list)
	}
}

// Describe is the export `describe`, which all plugins have.
func Describe(name, version string) uint32 {
	return Call(func(r *Result) {
		if name == "" {
			println("the plugin has no name: call Export in func init, because func main never runs")
		}
		r.Text(name)
		r.Text(version)
	})
}

// Sample is the export `sample`. The generator may be nil.
func Sample(generate func(seed uint64) []byte, seed uint64) uint32 {
	return Call(func(r *Result) {
		if generate == nil {
			r.Option(nil)
		} else {
			r.Option(generate(seed))
		}
	})
}
