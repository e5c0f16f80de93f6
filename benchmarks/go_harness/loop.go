package harness

import (
	"errors"
	"fmt"
	"sync"
	"time"
)

// How long the first operations of all clients may take, and the last ones.
const settleTimeout = 2 * time.Minute

// Operation sends one request of one client, and returns when it is acknowledged.
type Operation func() error

// ClosedLoop repeats each operation in a goroutine of its own, for the warm-up and then for the measured time.
//
// The warm-up begins when each client has done one operation, and so is connected. An operation counts if it ends in the
// measured time. Any that fails, also before or after that time, fails the run. `bytes` is what one operation carries.
func ClosedLoop(workload *Workload, bytes int, operations []Operation) (*Load, error) {
	if err := Together(len(operations), func(client int) error { return operations[client]() }); err != nil {
		return nil, err
	}
	window := &window{histogram: Latencies{}}
	ended := start(len(operations), func(client int) error { return window.repeat(operations[client]) })
	if err := pause(workload.WarmSeconds, ended); err != nil {
		return nil, err
	}
	window.open()
	if err := pause(workload.Seconds, ended); err != nil {
		return nil, err
	}
	load := window.close(bytes)
	if err := settle(ended); err != nil {
		return nil, err
	}
	if load.Records == 0 {
		return nil, errors.New("no operation has ended in the measured time")
	}
	return load, nil
}

// Together does the work of all clients at once. It returns at the first error, or when all are done.
func Together(clients int, work func(client int) error) error { return settle(start(clients, work)) }

// start returns a channel that gets each error, and is closed when all clients are done.
func start(clients int, work func(client int) error) <-chan error {
	ended := make(chan error, clients)
	var running sync.WaitGroup
	for client := range clients {
		running.Go(func() {
			if err := work(client); err != nil {
				ended <- fmt.Errorf("client %d: %w", client, err)
			}
		})
	}
	go func() {
		running.Wait()
		close(ended)
	}()
	return ended
}

func pause(seconds float64, ended <-chan error) error {
	select {
	case err := <-ended:
		return err
	case <-time.After(time.Duration(seconds * float64(time.Second))):
		return nil
	}
}

func settle(ended <-chan error) error {
	select {
	case err := <-ended:
		return err
	case <-time.After(settleTimeout):
		return fmt.Errorf("not all clients were answered within %s", settleTimeout)
	}
}

// window counts the operations that end between open and close.
type window struct {
	mu               sync.Mutex
	isOpen, isClosed bool
	watch            Stopwatch
	count            int
	histogram        Latencies
}

func (w *window) open() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.isOpen, w.watch = true, StartWatch()
}

func (w *window) close(bytes int) *Load {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.isOpen, w.isClosed = false, true
	return w.watch.Load(bytes, w.count, w.histogram)
}

func (w *window) repeat(operation Operation) error {
	for {
		began := time.Now()
		if err := operation(); err != nil {
			return err
		}
		if isLast := w.note(time.Since(began)); isLast {
			return nil
		}
	}
}

func (w *window) note(took time.Duration) (isLast bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.isOpen {
		w.count++
		w.histogram.Record(took)
	}
	return w.isClosed
}
