"""Is interrupted just when its permit arrives, as by ^C, and then takes the permit again."""

import queue
import sys

import permitd


class Interrupted(queue.SimpleQueue):
    def get(self):
        super().get()
        permitd._loop.SimpleQueue = queue.SimpleQueue
        raise KeyboardInterrupt


client = permitd.Client(sys.argv[1])
permitd._loop.SimpleQueue = Interrupted
try:
    client.acquire("gpu", limit=1)
except KeyboardInterrupt:
    client.acquire("gpu", wait=0).release()
else:
    sys.exit("it was not interrupted")
