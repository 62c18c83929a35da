package main

// This file compiles a package's tests for WebAssembly, and runs them with a fake clock and seeded randomness.

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"time"

	"github.com/tetratelabs/wazero"
	"github.com/tetratelabs/wazero/experimental"
	"github.com/tetratelabs/wazero/imports/wasi_snapshot_preview1"
	"github.com/tetratelabs/wazero/sys"
)

const (
	// clockStep is how far the fake clock advances at each reading.
	clockStep = time.Microsecond
	// cachedBinariesMax is how many test binaries the cache keeps as machine code. Each change of the source makes
	// another one.
	cachedBinariesMax = 4
)

var errFailed = errors.New("the simulation failed")

// testBinary is the tests of a package, ready to run.
type testBinary struct {
	runtime wazero.Runtime
	module  wazero.CompiledModule
}

// compile builds the tests of a package, and translates them to machine code unless the user's cache folder has that.
func compile(ctx context.Context, pkg string) (*testBinary, error) {
	wasm, err := build(ctx, pkg)
	if err != nil {
		return nil, err
	}
	cacheDir, err := os.UserCacheDir()
	if err != nil {
		return nil, err
	}
	cacheDir = filepath.Join(cacheDir, "permitd", "replay")
	cache, err := wazero.NewCompilationCacheWithDir(cacheDir)
	if err != nil {
		return nil, err
	}
	defer prune(cacheDir)
	host := wazero.NewRuntimeWithConfig(ctx, wazero.NewRuntimeConfig().WithCompilationCache(cache))
	wasi_snapshot_preview1.MustInstantiate(ctx, host)
	module, err := host.CompileModule(experimental.WithCompilationWorkers(ctx, runtime.GOMAXPROCS(0)), wasm)
	return &testBinary{runtime: host, module: module}, err
}

// build returns the test binary of a package. With -trimpath, that binary is the same in every checkout.
func build(ctx context.Context, pkg string) ([]byte, error) {
	dir, err := os.MkdirTemp("", "permitd-replay-")
	if err != nil {
		return nil, err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	file := filepath.Join(dir, "tests.wasm")
	cmd := exec.CommandContext(ctx, "go", "test", "-c", "-vet=off", "-trimpath", "-o", file, pkg)
	cmd.Env = append(os.Environ(), "GOOS=wasip1", "GOARCH=wasm", "CGO_ENABLED=0")
	if output, err := cmd.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("compiling %s for WebAssembly: %w\n%s", pkg, err, output)
	}
	return os.ReadFile(file)
}

// prune removes all but the newest files from wazero's cache, which has a folder for each version of wazero. This is
// best effort, since another replay may be pruning too.
func prune(cacheDir string) {
	files, _ := filepath.Glob(filepath.Join(cacheDir, "*", "*"))
	written := map[string]time.Time{}
	for _, file := range files {
		if info, err := os.Stat(file); err == nil {
			written[file] = info.ModTime()
		}
	}
	slices.SortFunc(files, func(a, b string) int { return written[b].Compare(written[a]) })
	for _, file := range files[min(len(files), cachedBinariesMax):] {
		_ = os.Remove(file)
	}
}

// run runs the tests in a new instance, which is a process of their own: an earlier run would have left its traces in
// the Go runtime. It returns errFailed if they fail. output must not be a file, whose kind the tests could see.
func (b *testBinary) run(ctx context.Context, args []string, schedule uint64, output io.Writer) error {
	var seed [32]byte
	binary.LittleEndian.PutUint64(seed[:], schedule)
	var now int64
	readClock := func() int64 {
		now += int64(clockStep)
		return now
	}
	config := wazero.NewModuleConfig().
		WithArgs(append([]string{"tests"}, args...)...).
		WithStdout(output).
		WithStderr(output).
		WithRandSource(rand.NewChaCha8(seed)).
		WithNanotime(readClock, sys.ClockResolution(clockStep)).
		WithNanosleep(func(nanoseconds int64) { now += nanoseconds })
	instance, err := b.runtime.InstantiateModule(ctx, b.module, config)
	if _, exited := errors.AsType[*sys.ExitError](err); exited {
		return errFailed // The exit code 0 is no error.
	} else if err != nil {
		return err
	}
	return instance.Close(ctx)
}
