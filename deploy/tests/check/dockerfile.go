package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/moby/buildkit/frontend/dockerfile/instructions"
	"github.com/moby/buildkit/frontend/dockerfile/linter"
	"github.com/moby/buildkit/frontend/dockerfile/parser"
)

// image is what the last stage of a Dockerfile says.
type image struct {
	env map[string]string
	// files has, for each destination of a COPY, the local path of its source.
	files map[string]string
}

// build runs the commands of a Dockerfile's first stage in its directory, with dir instead of /out. What BuildKit's linter finds is an error.
// It leaves out the two settings with which Go would compile every package anew, although its cache has them from the tests.
func build(ctx context.Context, dockerfile, dir string, log io.Writer) (*image, error) {
	text, err := os.Open(dockerfile)
	if err != nil {
		return nil, err
	}
	defer func() { _ = text.Close() }()
	parsed, err := parser.Parse(text)
	if err != nil {
		return nil, err
	}
	var warnings []error
	stages, _, err := instructions.Parse(parsed.AST, linter.New(&linter.Config{
		Warn: func(rule, _, _, message string, at []parser.Range) {
			warnings = append(warnings, fmt.Errorf("%s:%d: %s: %s", dockerfile, at[0].Start.Line, rule, message))
		},
	}))
	if err = errors.Join(append(warnings, err)...); err != nil {
		return nil, err
	}
	local := strings.NewReplacer("/out/", dir+"/", "CGO_ENABLED=0 ", "", " -trimpath", "")
	for _, c := range stages[0].Commands {
		if run, ok := c.(*instructions.RunCommand); ok {
			cmd := exec.CommandContext(ctx, "sh", "-c", local.Replace(strings.Join(run.CmdLine, " ")))
			cmd.Dir, cmd.Stdout, cmd.Stderr = filepath.Dir(dockerfile), log, log
			if err := cmd.Run(); err != nil {
				return nil, fmt.Errorf("%s: %w", run, err)
			}
		}
	}
	last := &image{env: map[string]string{}, files: map[string]string{}}
	for _, c := range stages[len(stages)-1].Commands {
		switch c := c.(type) {
		case *instructions.EnvCommand:
			for _, pair := range c.Env {
				last.env[pair.Key] = pair.Value
			}
		case *instructions.CopyCommand:
			last.files[c.DestPath] = local.Replace(c.SourcePaths[0])
		}
	}
	return last, nil
}
