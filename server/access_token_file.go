package server

import "github.com/permitd/permitd/server/internal/auth"

// Tokens says who may do what. It is safe for concurrent use. ReadTokens reads it from a YAML list:
//
//	# The name of the user. Several tokens may share it, so that they can be replaced one by one.
//	- name: ci
//	  sha256: 9f86d081…             # the token's SHA-256, as 64 hexadecimal digits
//	  scopes: [lease, read]         # any of lease, read and operate
//	  semaphores: ["ci/*", backup]  # * stands for any text. Default: all semaphores.
//	  priority_max: 10              # the highest priority of a request. Default: 100.
type Tokens struct{ entries auth.Tokens }

// Limits of a file of tokens.
const (
	// TokensMax is the most tokens that a file may have: 10,000.
	TokensMax = auth.TokensMax
	// TokensFileMax is the largest size of a file in bytes: 4 MiB.
	TokensFileMax = auth.TokensFileMax
)

// ReadTokens parses a tokens file, whose format is shown at Tokens. The error lists everything that is wrong, and never
// quotes a token.
func ReadTokens(text []byte) (*Tokens, error) {
	t := &Tokens{}
	return t, t.Replace(text)
}

// Replace replaces all tokens with those of a tokens file, also while a Server uses them. It ends the connections and
// waiting requests of tokens that are no longer listed. Its errors are those of ReadTokens, and after an error nothing
// has changed.
func (t *Tokens) Replace(text []byte) error { return t.entries.Replace(text) }

// Count returns how many tokens there are.
func (t *Tokens) Count() int { return t.entries.Count() }
