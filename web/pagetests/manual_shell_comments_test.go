package pagetests

import (
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var (
	quotedOrEscaped = regexp.MustCompile(`(?s)\\.|'[^']*'|"(\\.|[^"\\])*"`)
	shellComment    = regexp.MustCompile(`(^|[\s;&|])#.*`)
)

// typedText returns what a reader pastes of a block. That is nothing for a script with a file name.
func typedText(b block) (text string) {
	switch {
	case b.language == "console":
		for _, step := range strings.Split("\n"+b.text, "\n$ ")[1:] {
			command, _ := cutCommand(step)
			text += command + "\n"
		}
	case slices.Contains([]string{"sh", "bash", "shell"}, b.language) && (b.note == "" || b.note == "unchecked"):
		text = b.text
	}
	return text
}

// pastedComment returns the first comment that a reader would paste with a block, or "".
func pastedComment(b block) string {
	return strings.TrimSpace(shellComment.FindString(quotedOrEscaped.ReplaceAllString(typedText(b), "_")))
}

// An interactive zsh, the shell of macOS, takes # and what follows for arguments.
func TestNoBlockForThePromptHasAComment(t *testing.T) {
	t.Parallel()
	err := filepath.WalkDir("../..", func(file string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && (slices.Contains(foreignFolders, entry.Name()) || entry.Name() == "testdata"):
			return fs.SkipDir
		case filepath.Ext(file) != ".md":
			return nil
		}
		for _, b := range blocksOf(readPage(t, file)) {
			if comment := pastedComment(b); comment != "" {
				t.Errorf("%s:%d: the block has the comment %q, want it in the text beside the block",
					file, b.line, comment)
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

func TestOnlyAPastedCommentCounts(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct{ markdown, want string }{
		"after a command":      {markdown: "```console\n$ umask 077  # private\n```", want: "# private"},
		"on its own line":      {markdown: "```sh unchecked\n# first\nls\n```", want: "# first"},
		"after a continuation": {markdown: "```console\n$ ls \\\n  -l # long\n```", want: "# long"},
		"in the output":        {markdown: "```console\n$ node --test\n# pass 1\n```"},
		"in a script":          {markdown: "```sh job.sh\nls # list\n```"},
		"in quotes or a word":  {markdown: "```sh\necho 'a # b' \"c # d\" ${e#f} $#\n```"},
	} {
		t.Run(name, func(t *testing.T) {
			got := pastedComment(blocksOf([]byte(test.markdown))[0])

			if got != test.want {
				t.Errorf("got the comment %q, want %q", got, test.want)
			}
		})
	}
}
