package redisnode

// ReadScript returns the text of read.lua, as a node sends it.
func ReadScript() string { return readScript.text }
