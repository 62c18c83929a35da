package compat

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/permitd/permitd/engine/testenv"
)

// fixture is a store that populate filled at a release, and what that release answered. A fixture never changes.
// On Redis, the release must run with --durable-nodes, or the new nodes of a test would count as a loss of data.
type fixture struct {
	Answers answers
	Content map[string]value // by file name, or by "NODE KEY"
}

// value is a file, or a Redis key of any type that a release used.
type value struct {
	Bytes  []byte            `json:",omitempty"`
	Hash   map[string][]byte `json:",omitempty"`
	Set    []string          `json:",omitempty"`
	Sorted []redis.Z         `json:",omitempty"`
}

// The first release of each storage format has a fixture. So have 0.22 to 0.24, for the optional fields of format 6.
//
// This test also runs in a source archive, so it may use neither git nor a released program.
func TestStoredFixturesOpenWhole(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	for format := 1; format <= 6; format++ {
		t.Run(fmt.Sprint("format ", format), func(t *testing.T) {
			openFixtures(t, fmt.Sprint("format", format), format, func(*server) {})
		})
	}
	t.Run("release 0.22", func(t *testing.T) { openFixtures(t, "release0.22", 6, verifyOptionalFieldsOf022) })
	t.Run("release 0.23", func(t *testing.T) {
		openFixtures(t, "release0.23", 6, func(s *server) {
			verifyOptionalFieldsOf023(s)
			// A late limit that 0.23 has stored also binds a request that names only a rate.
			s.expect(423, lateLimit, "rate=100/366d&wait=0")
		})
	})
	t.Run("release 0.24", func(t *testing.T) { openFixtures(t, "release0.24", 6, verifyOptionalFieldsOf024) })
}

func openFixtures(t *testing.T, name string, format int, verifyMore func(*server)) {
	eachStore(t, func(t *testing.T, kind string) {
		f := readFixture(t, fmt.Sprintf("testdata/stores/%s-%s.json.gz", name, kind))
		data := newStore(t, kind)
		data.restore(t, f.Content)
		s := start(t, current, data.flags(oldServersStopped, "--durable-nodes")...)
		// Format 1 trusts its journal only within one boot.
		if strings.Contains(s.process.Log(), "the machine was restarted") {
			s.expect(423, "POST "+semaphores+"weighed/acquire", "wait=0")
			run(t, 0, current, "nodes", "resume", "--yes", "--url", s.url)
		}
		s.expect(200, "GET /v1/upgrade", "").has(t, "format=6")
		verify(s, format, f.Answers)
		verifyMore(s)
		if kind == "file" {
			t.Run("a first start accepts its definitions", func(t *testing.T) { declareExport(t, s) })
		}
	})
}

// declareExport starts a new server with the definitions of s, which it must have as soon as it is ready.
func declareExport(t *testing.T, s *server) {
	testenv.Extended(t)
	file := testenv.TempFile(t, run(t, 0, current, "export", "--url", s.url))
	fresh := start(t, current, "--data", ":memory:", "--declare", file)
	run(t, 0, current, "import", file, "--dry-run", "--exit-code", "--url", fresh.url)
}

func readFixture(t *testing.T, path string) (f fixture) {
	compressed := must(os.ReadFile(path))
	text := must(gzip.NewReader(bytes.NewReader(compressed)))
	testenv.NoError(t, json.NewDecoder(text).Decode(&f))
	return f
}

// dump returns all files or keys of the store.
func (s *store) dump(t *testing.T) map[string]value {
	content := map[string]value{}
	ctx := t.Context()
	if s.dir != "" {
		testenv.NoError(t, fs.WalkDir(os.DirFS(s.dir), ".", func(name string, entry fs.DirEntry, err error) error {
			if err == nil && !entry.IsDir() {
				content[name] = value{Bytes: must(os.ReadFile(filepath.Join(s.dir, name)))}
			}
			return err
		}))
	}
	for i, c := range s.clients {
		for _, key := range must(c.Keys(ctx, "*").Result()) {
			var v value
			switch c.Type(ctx, key).Val() {
			case "hash":
				v.Hash = map[string][]byte{}
				for field, text := range must(c.HGetAll(ctx, key).Result()) {
					v.Hash[field] = []byte(text)
				}
			case "set":
				v.Set = must(c.SMembers(ctx, key).Result())
				slices.Sort(v.Set)
			case "zset":
				v.Sorted = must(c.ZRangeWithScores(ctx, key, 0, -1).Result())
			case "string":
				v.Bytes = must(c.Get(ctx, key).Bytes())
			}
			content[fmt.Sprint(i, " ", key)] = v
		}
	}
	return content
}

// restore fills an empty store with what dump has returned.
func (s *store) restore(t *testing.T, content map[string]value) {
	ctx := t.Context()
	for name, v := range content {
		if s.dir != "" {
			path := filepath.Join(s.dir, name)
			testenv.NoError(t, os.MkdirAll(filepath.Dir(path), 0o700))
			testenv.WriteFile(t, path, v.Bytes)
			continue
		}
		node, key, _ := strings.Cut(name, " ")
		switch c := s.clients[must(strconv.Atoi(node))]; {
		case v.Hash != nil:
			for field, text := range v.Hash {
				if field == ".cluster" { // it begins with the nodes' addresses, which differ in each run
					nodes, _, _ := strings.Cut(string(text), ";")
					addresses := slices.Sorted(slices.Values(s.addresses()))
					text = append([]byte(strings.Join(addresses, " ")), text[len(nodes):]...)
				}
				testenv.NoError(t, c.HSet(ctx, key, field, text).Err())
			}
		case v.Set != nil:
			testenv.NoError(t, c.SAdd(ctx, key, v.Set).Err())
		case v.Sorted != nil:
			testenv.NoError(t, c.ZAdd(ctx, key, v.Sorted...).Err())
		default:
			testenv.NoError(t, c.Set(ctx, key, v.Bytes, 0).Err())
		}
	}
}
