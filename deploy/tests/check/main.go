// Command check runs what ../../compose.yaml describes without Docker: each service is a process, at an address of loopback of its own.
// permitd is built by the commands of the Dockerfile. Arguments are profiles: observe. It ends with ^C. The tests check all files of deploy/.
package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/compose-spec/compose-go/v2/cli"
	"github.com/compose-spec/compose-go/v2/types"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := serve(ctx, os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func serve(ctx context.Context, profiles []string) error {
	dir, err := os.MkdirTemp("", "permitd-compose-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	c, err := newCluster(ctx, dir, profiles, os.Stderr)
	if err != nil {
		return err
	}
	defer c.stop()
	for name := range c.project.Services {
		if err := c.start(name); err != nil {
			return err
		}
		if c.running[name] != nil {
			fmt.Printf("%-12s %s\n", name, c.addresses[name])
		}
	}
	<-ctx.Done()
	return nil
}

// cluster is the services of compose.yaml.
type cluster struct {
	dir       string // with the program, and a directory for each service
	log       io.Writer
	project   *types.Project
	image     *image
	addresses map[string]string
	names     *strings.Replacer // from "redis1:6379" to where that is
	running   map[string]*exec.Cmd
}

func newCluster(ctx context.Context, dir string, profiles []string, log io.Writer) (*cluster, error) {
	options, err := cli.NewProjectOptions([]string{"../../compose.yaml"}, cli.WithProfiles(profiles))
	if err != nil {
		return nil, err
	}
	c := &cluster{dir: dir, log: log, addresses: map[string]string{}, running: map[string]*exec.Cmd{}}
	if c.project, err = options.LoadProject(ctx); err != nil {
		return nil, err
	}
	if c.image, err = build(ctx, "../../../Dockerfile", dir, log); err != nil {
		return nil, err
	}
	var names []string
	for i, name := range c.project.ServiceNames() {
		pid := os.Getpid() // so that several clusters do not meet
		c.addresses[name] = fmt.Sprintf("127.%d.%d.%d", 1+pid>>8&127, pid&255, i+1)
		names = append(names, name+":", c.addresses[name]+":")
	}
	c.names = strings.NewReplacer(names...)
	return c, nil
}

// start starts a service, with the data that it had.
func (c *cluster) start(name string) error {
	dir := filepath.Join(c.dir, name)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	service, address := c.project.Services[name], c.addresses[name]
	var cmd *exec.Cmd
	switch image, _, _ := strings.Cut(service.Image, ":"); image {
	case "permitd/permitd":
		cmd = exec.Command(filepath.Join(c.dir, "permitd"), "serve")
		cmd.Env = append(os.Environ(), "PERMITD_LISTEN="+address+c.image.env["PERMITD_LISTEN"], "TMPDIR="+dir)
		for key, value := range service.Environment {
			cmd.Env = append(cmd.Env, key+"="+c.names.Replace(*value))
		}
	case "redis":
		cmd = exec.Command(service.Command[0], append(service.Command[1:], "--bind", address)...)
	case "prom/prometheus":
		for _, file := range []string{"prometheus.yml", "permitd.rules.yml"} {
			text, err := os.ReadFile(filepath.Join("../../prometheus", file))
			if err == nil {
				err = os.WriteFile(filepath.Join(dir, file), []byte(c.names.Replace(string(text))), 0o600)
			}
			if err != nil {
				return err
			}
		}
		cmd = exec.Command("prometheus", "--config.file=prometheus.yml", "--web.listen-address="+address+":9090", "--log.level=warn",
			"--storage.tsdb.path=data") // Debian's default is the directory of the system's Prometheus
	default:
		return nil // Grafana, which is not to be had as a package
	}
	cmd.Dir, cmd.Stdout, cmd.Stderr = dir, c.log, c.log
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: true} // ^C is for this program
	c.running[name] = cmd
	return cmd.Start()
}

// end ends a service.
func (c *cluster) end(name string, with syscall.Signal) {
	cmd := c.running[name]
	delete(c.running, name)
	_ = cmd.Process.Signal(with) // it may have ended
	_ = cmd.Wait()               // likewise
}

func (c *cluster) stop() {
	for name := range c.running {
		c.end(name, syscall.SIGKILL)
	}
}
