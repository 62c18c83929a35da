package admincmd

import "github.com/spf13/cobra"

// NewPause returns the command permitd pause.
func NewPause() *cobra.Command {
	var reason string
	fields := func([]string) map[string]any {
		// A server before 0.5 refuses the field.
		if reason == "" {
			return map[string]any{"paused": true}
		}
		return map[string]any{"paused": true, "pause_reason": reason}
	}
	cmd := patchCommand("pause NAME|PATTERN", "Pause grants; the queue and the leases stay", 1, fields)
	cmd.Example = "  permitd pause db --reason 'disk replacement, until 04:00'"
	cmd.Flags().StringVar(&reason, "reason", "", "reason, shown by permitd why and permitd get, and logged")
	return cmd
}

// NewResume returns the command permitd resume.
func NewResume() *cobra.Command {
	cmd := patchCommand("resume NAME|PATTERN", "Resume grants", 1, func([]string) map[string]any {
		return map[string]any{"paused": false}
	})
	cmd.Example = "  permitd resume db"
	return cmd
}
