// Package servecmd is permitd serve, and the commands that copy its store: backup, restore and move.
//
//	serve.go              the steps of a start and a shutdown
//	flags.go              its flags and their checks
//	announce.go           waiting for a quorum, and telling people and systemd
//	files.go              the files that are reloaded when they change
//	declare.go            --declare
//	move_in*.go           --from-redis and --from-data, which move the data before the server starts
//	log.go, traces.go     the log and OpenTelemetry
//	store*.go, redis.go   the store, which serve, move and restore open
//	migrate.go            the data of storage format 1
package servecmd
