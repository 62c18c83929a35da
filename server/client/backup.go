package client

import (
	"context"
	"net/http"
	"strings"
)

const (
	backupPath = "/v1/backup"
	// backupMax is the size of the largest backup that is read, in bytes.
	backupMax = 1 << 30
)

// Backup returns a consistent copy of the cluster's store, of up to 1 GiB, for `permitd restore`. The copy contains the
// signing secret. So the client's token must come from the server's tokens file, and must have the scope operate on all
// semaphores.
func (c *Client) Backup(ctx context.Context) ([]byte, error) {
	backup, err := c.read(ctx, http.MethodGet, backupPath, nil, nil)
	// A backup is binary, so a text must be something else, such as a proxy's sign-in page.
	if backup != nil && strings.HasPrefix(http.DetectContentType(backup), "text/") {
		return nil, errForeignResponse
	}
	return backup, err
}
