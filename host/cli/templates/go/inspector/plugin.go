// The plugin {name} is an inspector for values that are lines of text.
//
// As a validator, it refuses a value that is longer than the parameter max-bytes. As a filter, it leaves such values
// out, and sends only the lines that contain its argument.
package main

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"my-key-store/sdk/configured"
	"my-key-store/sdk/inspector"
	"my-key-store/sdk/parameters"
)

var newline = []byte("\n")

func init() {
	inspector.Export(inspector.Inspector{Name: "{name}", Version: "0.1.0", Prepare: prepare})
	configured.Export(check)
}

func maxBytes() (int, error) {
	given, isSet := parameters.Get("max-bytes")
	if !isSet {
		return 1024, nil
	}
	limit, err := strconv.Atoi(string(given))
	if err != nil || limit < 0 {
		return 0, errors.New("max-bytes must be a number, such as 1024")
	}
	return limit, nil
}

// check runs before the plugin is installed, and must read every parameter. An error refuses them.
func check() error {
	_, err := maxBytes()
	return err
}

// prepare returns the function that decides about each row. A validator's argument is empty. An error refuses it.
func prepare(argument []byte) (func(inspector.Row) inspector.Finding, error) {
	if bytes.Contains(argument, newline) {
		return nil, errors.New("the argument must be one line")
	}
	limit, err := maxBytes()
	if err != nil {
		return nil, err
	}
	lacksArgument := func(line []byte) bool { return !bytes.Contains(line, argument) }
	return func(row inspector.Row) inspector.Finding {
		if len(row.Value) > limit {
			return inspector.Reject(fmt.Sprintf("the value is longer than max-bytes, which is %d", limit))
		}
		if len(argument) == 0 {
			return inspector.Keep{}
		}
		lines := slices.DeleteFunc(bytes.Split(row.Value, newline), lacksArgument)
		if len(lines) == 0 {
			return inspector.Reject("no line contains the argument")
		}
		return inspector.Replace(bytes.Join(lines, newline))
	}, nil
}

// Go requires a main, but a plugin never runs it.
func main() {}
