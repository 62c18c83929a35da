package main

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/permitd/permitd/server/client"
)

// fsync makes a Redis node flush each write, as the manual recommends.
var fsync = []string{"--appendonly", "yes", "--appendfsync", "always"}

// driver is a process that acquires and releases when told to: see driver/main.go.
type driver struct {
	pid int
	in  io.Writer
	out *bufio.Reader
	// server is nil if the driver measures another product.
	server *process
}

// sample is what a driver did.
type sample struct {
	pairs, seconds float64
	// medians has the median time of a pair in each turn.
	medians times
	// tails has the p99 of each turn, if the driver prints it.
	tails                times
	serverCPU, clientCPU time.Duration
}

func (s sample) rate() float64 { return s.pairs / s.seconds }

func (s sample) cpu() string {
	return fmt.Sprintf("%.0f + %.0f µs", s.serverCPU.Seconds()*1e6/s.pairs, s.clientCPU.Seconds()*1e6/s.pairs)
}

// command runs a program in dir and returns its output.
func (b *bench) command(dir, program string, args ...string) string {
	cmd := exec.Command(program, args...)
	cmd.Dir = dir
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		b.Fatalf("bench: %v: %v\n%s", cmd, err, out)
	}
	return strings.TrimSpace(string(out))
}

// inCheckout returns the absolute path of a file of the repository.
func (b *bench) inCheckout(path string) string {
	return filepath.Join(filepath.Dir(b.command("", "go", "env", "GOMOD")), path)
}

func (b *bench) startDriver(program string, args ...string) *driver {
	cmd := exec.Command(program, args...)
	cmd.Stderr = os.Stderr
	in, err := cmd.StdinPipe()
	b.check(err)
	out, err := cmd.StdoutPipe()
	b.check(err)
	b.check(cmd.Start())
	b.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	return &driver{pid: cmd.Process.Pid, in: in, out: bufio.NewReader(out)}
}

// drive starts a driver with the Go client of the server's own version.
func (b *bench) drive(server *process, args ...string) *driver {
	program := filepath.Join(b.TempDir(), "driver")
	source := b.inCheckout("deploy/bench/driver/main.go")
	b.command(server.source, "go", "build", "-buildvcs=false", "-o", program, source)
	d := b.startDriver(program, append(args, "-url", server.url)...)
	d.server = server
	return d
}

// turn runs a driver for a time, and adds the result to s.
func (b *bench) turn(d *driver, length time.Duration, s *sample) {
	_, err := fmt.Fprintln(d.in, length.Milliseconds())
	b.check(err)
	var pairs, seconds float64
	var median, tail time.Duration
	line, _ := d.out.ReadString('\n') // a failure leaves too few numbers
	if n, err := fmt.Sscan(line, &pairs, &seconds, &median, &tail); n < 3 {
		b.Fatalf("bench: the driver failed: %v", err)
	}
	s.pairs += pairs
	s.seconds += seconds
	s.medians = append(s.medians, median)
	s.tails = append(s.tails, tail)
}

// alternate warms two drivers up, and measures them by turns.
func (b *bench) alternate(one, other *driver) (sample, sample) {
	drivers := [2]*driver{one, other}
	var samples [2]sample
	countCPU := func() { // called twice, it leaves the difference
		for i, d := range drivers {
			if s := &samples[i]; d.server != nil {
				s.serverCPU = b.cpu(d.server.Process.Pid) - s.serverCPU
				s.clientCPU = b.cpu(d.pid) - s.clientCPU
			}
		}
	}
	for _, d := range drivers {
		b.turn(d, b.length/turns, &sample{})
	}
	countCPU()
	for range turns {
		for i, d := range drivers {
			b.turn(d, b.length/turns/2, &samples[i])
		}
	}
	countCPU()
	return samples[0], samples[1]
}

// besideRelease compares the rates of the checkout and the release, on three nodes with fsync or on the embedded store.
func (b *bench) besideRelease(embedded bool, args ...string) {
	var nodes, oldNodes []string
	if !embedded {
		nodes, oldNodes = b.redis(fsync...), b.redis(fsync...)
	}
	ours, old := b.alternate(b.drive(b.permitd(nodes...), args...), b.drive(b.released(oldNodes...), args...))
	b.keepsRate(ours.rate(), old.rate())
	b.note = fmt.Sprintf("%.0f beside %.0f pairs/s; CPU %s beside %s", ours.rate(), old.rate(), ours.cpu(), old.cpu())
}

func (b *bench) fsyncCost() {
	with, without := b.alternate(b.drive(b.permitd(b.redis(fsync...)...)), b.drive(b.permitd(b.redis()...)))
	b.report(with.rate()/without.rate(), "x the rate")
	b.note = fmt.Sprintf("%.0f beside %.0f pairs/s", with.rate(), without.rate())
}

// lone compares the time of a pair while nothing else goes on.
func (b *bench) lone() {
	ours, old := b.alternate(
		b.drive(b.permitd(b.redis()...), "-callers=1"),
		b.drive(b.released(b.redis()...), "-callers=1"),
	)
	now, before := ours.medians.at(0.5), old.medians.at(0.5)
	b.keepsTime(now.Seconds(), before.Seconds())
	b.note = fmt.Sprintf("%v beside %v; CPU %s beside %s", now, before, ours.cpu(), old.cpu())
}

// besidePlain compares semaphores that define makes with the same ones on the release, and with plain ones on another
// server.
func (b *bench) besidePlain(define func(*client.Client) client.Definition, request string) {
	drive := func(server *process) *driver {
		c := b.client(server.url)
		d := define(c)
		for i := range callers {
			_, err := c.Put(context.Background(), "bench"+strconv.Itoa(i), d, 0)
			b.check(err)
		}
		return b.drive(server, "-request", request)
	}
	ours, plain := b.alternate(drive(b.permitd(b.redis(fsync...)...)), b.drive(b.permitd(b.redis(fsync...)...)))
	b.report(ours.rate()/plain.rate(), "of plain")
	b.note = fmt.Sprintf("%.0f beside %.0f pairs/s; CPU %s beside %s",
		ours.rate(), plain.rate(), ours.cpu(), plain.cpu())
	b.End() // both sides of the next comparison begin with new servers
	ours, old := b.alternate(drive(b.permitd(b.redis(fsync...)...)), drive(b.released(b.redis(fsync...)...)))
	b.keepsRate(ours.rate(), old.rate())
}

func (b *bench) withWeights() {
	module, err := os.ReadFile(b.inCheckout("policies/guests/c/weights.wasm"))
	b.check(err)
	b.besidePlain(func(c *client.Client) client.Definition {
		_, err := c.PutPolicy(context.Background(), "weights", bytes.NewReader(module))
		b.check(err)
		// The timeout is long because the machine is busy.
		policy := &client.Binding{Name: "weights", Config: "attribute tier\ngold 1\nsilver 2\n* 4\n", Timeout: "500ms"}
		return client.Definition{Limit: 2, Policy: policy}
	}, `{"Attributes":{"tier":"silver"}}`)
}

func (b *bench) withBudgets() {
	ample := &client.Limits{Budgets: map[string]client.Budget{
		"requests": {Rate: "1000000/1m"},
		"tokens":   {Rate: "1000000000/1m"},
	}}
	b.besidePlain(func(*client.Client) client.Definition {
		return client.Definition{Limit: 2, ShareBy: "tenant", ShareMax: 1, Limits: ample}
	}, `{"Attributes":{"tenant":"acme"},"Cost":{"tokens":1000}}`)
}

// soak runs a server at full speed for five minutes, and a second one for three. The first one's fifth minute and the
// second one's third are measured in turns, so a drift of the machine's speed hits both.
func (b *bench) soak() {
	// rounds is how often the memory is read, since it rises and falls with each collection.
	const rounds = 12
	minute := 6 * b.length // That is a minute with the default -time.
	older := b.drive(b.permitd(b.redis(fsync...)...))
	younger := b.drive(b.permitd(b.redis(fsync...)...))
	b.turn(older, 2*minute, &sample{})
	var samples [2]sample
	var megabytes [2]float64
	for range 3 { // Only the last minute counts. The two before let both servers settle at the pace of the turns.
		clear(samples[:])
		clear(megabytes[:])
		for range rounds {
			for i, d := range []*driver{older, younger} {
				b.turn(d, minute/rounds, &samples[i])
				megabytes[i] += float64(b.resident(d.server)) / (1 << 20) / rounds
			}
		}
	}
	b.atLeast(0.9, samples[0].rate()/samples[1].rate(), "x the rate")
	b.atMost(1.1, megabytes[0]/megabytes[1], "x the memory")
	b.note = fmt.Sprintf("%.0f beside %.0f pairs/s; %.0f beside %.0f MB",
		samples[0].rate(), samples[1].rate(), megabytes[0], megabytes[1])
}
