package semaphore

import "github.com/tidwall/btree"

// semaphoreIndex has the loaded semaphores, in the order of their names. A request looks its names up several times,
// and a search of the tree compares ten strings that lie all over the memory. So Get uses a hash table. Only Set and
// Delete may change the index.
type semaphoreIndex struct {
	btree.Map[string, *semaphore]
	byName map[string]*semaphore
}

func (ix *semaphoreIndex) Get(name string) (*semaphore, bool) {
	sem, ok := ix.byName[name]
	return sem, ok
}

func (ix *semaphoreIndex) Set(name string, sem *semaphore) {
	ix.Map.Set(name, sem)
	ix.byName[name] = sem
}

func (ix *semaphoreIndex) Delete(name string) {
	ix.Map.Delete(name)
	delete(ix.byName, name)
}
