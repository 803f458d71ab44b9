// Package inspector makes a Go program a validator of puts, or a filter of ranges, scans and watches.
package inspector

// Inspector describes a plugin.
type Inspector struct {
	// Name has 1 to 64 of a-z, 0-9 and "-".
	Name    string
	Version string
	// Prepare returns the function that decides about each row. A finding must not depend on the other rows.
	//
	// The argument comes from the client of a filter, and is empty for a validator. An error refuses it, and the
	// client gets its text.
	Prepare func(argument []byte) (func(Row) Finding, error)
}

// Row is one value with its partition key and its sort key.
type Row struct {
	Key, Sort, Value []byte
}

// Finding is one of Keep, Reject and Replace.
type Finding interface{ finding() }

// Keep makes a validator allow the put, and a filter send the value.
type Keep struct{}

// Reject makes a validator refuse the put with this reason, and a filter leave the value out.
type Reject string

// Replace makes a filter send this value instead. For a validator, it is a failure.
type Replace []byte

func (Keep) finding()    {}
func (Reject) finding()  {}
func (Replace) finding() {}

var exported Inspector

// Export makes i the plugin of this program. Call it in func init.
func Export(i Inspector) {
	exported = i
}
