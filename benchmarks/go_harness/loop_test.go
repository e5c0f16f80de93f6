package harness

import (
	"errors"
	"testing"
	"time"
)

func TestAnOperationThatFailsFailsTheRun(t *testing.T) {
	refused, calls := errors.New("refused"), 0
	failing := func() error {
		if calls++; calls == 3 {
			return refused
		}
		return nil
	}
	_, err := ClosedLoop(&Workload{WarmSeconds: 3600}, 1, []Operation{failing})
	if !errors.Is(err, refused) {
		t.Fatalf("the run ended with %v", err)
	}
}

func TestOnlyOperationsThatEndInTheWindowCount(t *testing.T) {
	window := &window{histogram: Latencies{}}
	window.note(time.Second)
	window.open()
	if window.note(time.Millisecond) {
		t.Fatal("a client was stopped in the measured time")
	}
	load := window.close(100)
	if !window.note(time.Second) {
		t.Fatal("a client goes on after the measured time")
	}
	if load.Records != 1 || load.Bytes != 100 || len(load.Latency) != 1 || load.Latency[0] != [2]int64{1000, 1} {
		t.Fatalf("measured: %+v", load)
	}
}
