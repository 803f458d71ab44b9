// Package configured lets a plugin refuse wrong parameters before it is installed.
package configured

import "errors"

var exported = func() error {
	return errors.New("the plugin imports the package configured, but does not call configured.Export in func init")
}

// Export sets the function that checks the parameters. Call it in func init.
//
// The check must read every parameter that the plugin knows, because nodes refuse all others. Its error tells the
// operator what to correct.
func Export(check func() error) {
	exported = check
}
