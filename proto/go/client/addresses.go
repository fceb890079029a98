package client

import (
	"strings"
	"sync"
	"time"
)

const discoveryInterval = time.Minute

// addresses has the given addresses, called seeds, and those that the cluster has named. The latter may be out of reach.
type addresses struct {
	seeds []string

	mutex        sync.Mutex
	current      string   // the node in use; empty: it has failed, and the next call chooses another
	queue        []string // all addresses, with the one that was chosen last at the end
	discoveryDue time.Time
}

func newAddresses(seeds []string) *addresses {
	queue := append([]string{}, seeds[1:]...)
	return &addresses{seeds: seeds, current: seeds[0], queue: append(queue, seeds[0])}
}

func contains(all []string, wanted string) bool {
	for _, one := range all {
		if one == wanted {
			return true
		}
	}
	return false
}

func (a *addresses) inUse() string {
	a.mutex.Lock()
	defer a.mutex.Unlock()
	return a.current
}

func (a *addresses) use(address string) {
	a.mutex.Lock()
	defer a.mutex.Unlock()
	a.current = address
}

// leave has the next call choose another node, if this is the one in use.
func (a *addresses) leave(address string) {
	a.mutex.Lock()
	defer a.mutex.Unlock()
	if a.current == address {
		a.current = ""
	}
}

func (a *addresses) isDiscoveryDue() bool {
	a.mutex.Lock()
	defer a.mutex.Unlock()
	return !time.Now().Before(a.discoveryDue)
}

// discover replaces the addresses that the cluster has named before. header has the values of nodesHeader, if an answer has it.
func (a *addresses) discover(header []string) {
	if len(header) == 0 {
		return
	}
	named := strings.Split(header[0], ",")
	a.mutex.Lock()
	defer a.mutex.Unlock()
	a.discoveryDue = time.Now().Add(discoveryInterval)
	var kept, added []string
	for _, address := range a.queue {
		if contains(a.seeds, address) || contains(named, address) {
			kept = append(kept, address)
		}
	}
	for _, address := range named {
		if !contains(kept, address) {
			added = append(added, address)
		}
	}
	last := kept[len(kept)-1]
	a.queue = append(append(kept[:len(kept)-1], added...), last)
}

// rotate returns the address that has waited longest.
func (a *addresses) rotate(onlySeeds bool) string {
	a.mutex.Lock()
	defer a.mutex.Unlock()
	at := 0
	for onlySeeds && !contains(a.seeds, a.queue[at]) {
		at++
	}
	chosen := a.queue[at]
	a.queue = append(append(a.queue[:at], a.queue[at+1:]...), chosen)
	return chosen
}
