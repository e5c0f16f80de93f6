package main

import "sync"

// failure keeps the first error of many goroutines and signals when there is one.
type failure struct {
	once   sync.Once
	failed chan struct{}
	err    error
}

func newFailure() *failure { return &failure{failed: make(chan struct{})} }

func (f *failure) set(err error) {
	f.once.Do(func() {
		f.err = err
		close(f.failed)
	})
}
