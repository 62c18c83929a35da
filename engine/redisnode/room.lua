#!lua
-- Redis refuses a script with this first line when it is at maxmemory and has nothing left to evict.
return 1
