package policies

import (
	"bytes"
	"embed"
	"fmt"
)

//go:embed guests/go/starter/main.go guests/go/permitd/permitd.go guests/c/starter.c guests/c/permitd.h
//go:embed guests/rust/starter.rs guests/rust/Cargo.toml guests/rust/lib.rs guests/rust/permitd.rs
//go:embed guests/assemblyscript/starter.ts guests/assemblyscript/permitd.ts
var starterFiles embed.FS

//go:embed guests/cases.yaml
var starterCases []byte

const starterMakefile = `# Needs %s.
PERMITD ?= permitd

.PHONY: build test
build:
	%s

test: build
	$(PERMITD) policy test policy.wasm cases.yaml
`

const starterCargo = `[package]
name = "policy"
edition = "2024"
rust-version = "1.100"

[lib]
crate-type = ["cdylib"]

[dependencies]
permitd = { path = "permitd" }

[profile.release]
lto = true
strip = true
overflow-checks = true # an overflow is a fault, not a wrong weight

[workspace] # so that it also builds below the directory of another workspace
`

// Starter is the source of a small policy with a few test cases and its own copy of the guest package, so that it needs
// only a compiler. It builds without a registry, and with the guest package of the permitd that created it.
type Starter struct {
	Files map[string][]byte // Files has the content for each relative path, which is written with slashes.
	Needs string            // Needs names the tools that the build needs, for people.
	Build string            // Build is a shell command that writes policy.wasm.
}

var starters = map[string]struct {
	// sources is keyed by the path of the copy.
	sources      map[string]string
	needs, build string
}{
	"go": {
		map[string]string{"main.go": "starter/main.go", "permitd/permitd.go": "permitd/permitd.go"},
		"Go 1.27 or later",
		// Without -trimpath and -buildvcs=false, each folder and each commit would give another version.
		`GOWORK=off GOOS=wasip1 GOARCH=wasm go build -trimpath -buildvcs=false ` +
			`-buildmode=c-shared -ldflags="-s -w" -o policy.wasm`,
	},
	"c": {
		map[string]string{"policy.c": "starter.c", "permitd.h": "permitd.h"},
		"clang and lld",
		"clang --target=wasm32 -O2 -nostdlib -Wl,--no-entry -Wl,-z,stack-size=16384 -o policy.wasm policy.c",
	},
	"rust": {
		map[string]string{
			"src/lib.rs":         "starter.rs",
			"permitd/Cargo.toml": "Cargo.toml",
			"permitd/lib.rs":     "lib.rs",
			"permitd/permitd.rs": "permitd.rs",
		},
		"Rust 1.100 or later (rustup target add wasm32-unknown-unknown)",
		"cargo build --release --target wasm32-unknown-unknown --target-dir target && cp target/wasm32-unknown-unknown/release/policy.wasm .",
	},
	"assemblyscript": {
		map[string]string{"policy.ts": "starter.ts", "permitd.ts": "permitd.ts"},
		"Node.js and npm",
		"npm exec --yes --package=assemblyscript@0.28.21 -- asc policy.ts --runtime incremental -O -o policy.wasm",
	},
}

// NewStarter returns the starter for go, rust, c or assemblyscript. Any other language is an error.
func NewStarter(language string) (Starter, error) {
	s, ok := starters[language]
	if !ok {
		return Starter{}, fmt.Errorf("the language must be go, rust, c or assemblyscript, not %q", language)
	}
	files := map[string][]byte{
		"Makefile":   fmt.Appendf(nil, starterMakefile, s.needs, s.build),
		"cases.yaml": bytes.Clone(starterCases),
	}
	for path, source := range s.sources {
		text, err := starterFiles.ReadFile("guests/" + language + "/" + source)
		if err != nil {
			return Starter{}, err
		}
		files[path] = text
	}
	if language == "go" {
		files["go.mod"] = []byte("module policy\n\ngo 1.27.0\n")
		const guestModule = "github.com/permitd/permitd/policies/guests/go"
		files["main.go"] = bytes.ReplaceAll(files["main.go"], []byte(guestModule), []byte("policy"))
	}
	if language == "rust" {
		files["Cargo.toml"] = []byte(starterCargo)
	}
	return Starter{Files: files, Needs: s.needs, Build: s.build}, nil
}
