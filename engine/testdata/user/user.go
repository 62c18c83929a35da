// Package user is the smallest user of an Engine. A test measures its compiled size.
package user

import "github.com/permitd/permitd/engine"

// Use returns its argument.
func Use(e *engine.Engine) *engine.Engine { return e }
