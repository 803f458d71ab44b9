// Package parameters reads the parameters that an operator has given the plugin, such as --param field=/version.
//
// They are the same on all nodes and in all calls. The package configured lets a plugin refuse them.
package parameters

var read = func(string) ([]byte, bool) { return nil, false }

// Get returns the value of a parameter, and whether it is set. It also works in func init.
func Get(name string) (value []byte, isSet bool) {
	return read(name)
}

// SetForTest makes Get return these values, and no others. A test has no parameters before that.
func SetForTest(values map[string]string) {
	read = func(name string) ([]byte, bool) {
		if value, isSet := values[name]; isSet {
			return []byte(value), true
		}
		return nil, false
	}
}
