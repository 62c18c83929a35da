//go:build unix && gateways

package platforms

import (
	"net"
	"net/http"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
)

func TestCaddyLimitsARateWithTheFileOfTheManual(t *testing.T) {
	testenv.Need(t, "caddy")
	gateway{file: "Caddyfile", command: caddy, withoutProxy: http.StatusBadGateway}.test(t)
}

func caddy(t *testing.T, dir, file, address string, balanced bool) *exec.Cmd {
	host, port, _ := net.SplitHostPort(address)
	options := []string{"admin off", "default_bind " + host}
	if balanced {
		options = append(options, "servers {", balancerSetting(t, "trusted_proxies static 10.0.0.0/8"),
			balancerSetting(t, "trusted_proxies_strict"), "}")
		header := balancerSetting(t, "header_up X-Forwarded-For {client_ip}")
		file = strings.Replace(file, "uri /\n", "uri /\n"+header+"\n", 1)
	}
	file = "{\n" + strings.Join(options, "\n") + "\n}\n" + strings.Replace(file, ":8080 {", ":"+port+" {", 1)
	cmd := exec.Command("caddy", "run", "--config", testenv.WriteFile(t, filepath.Join(dir, "Caddyfile"), file))
	cmd.Env = []string{"HOME=" + dir} // Caddy saves its state there.
	return cmd
}

func TestTraefikLimitsARateWithTheFileOfTheManual(t *testing.T) {
	testenv.Need(t, "traefik")
	gateway{
		file: "traefik-api.yaml", command: traefik, proxyProtocol: true, withoutProxy: http.StatusInternalServerError,
	}.test(t)
}

func traefik(t *testing.T, dir, file, address string, balanced bool) *exec.Cmd {
	cmd := exec.Command("traefik", "--global.checkNewVersion=false", "--global.sendAnonymousUsage=false",
		"--entryPoints.web.address="+address,
		"--providers.file.filename="+testenv.WriteFile(t, filepath.Join(dir, "api.yaml"), file))
	if balanced {
		cmd.Args = append(cmd.Args, balancerSetting(t, "--entryPoints.web.proxyProtocol.trustedIPs=10.0.0.0/8"))
	}
	cmd.Env = []string{"HOME=" + dir}
	return cmd
}
