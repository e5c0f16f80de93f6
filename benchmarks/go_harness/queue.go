package harness

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"
)

const (
	// FillBatch is the number of records in each batch of a queue's topic. Kafka sends a worker whole batches, and tracks
	// a batch as one as long as a single worker has it. So it does best with batches that are no larger than a take.
	FillBatch = 20
	// Fillers is the number of producers that fill the topic, each with one batch in flight.
	Fillers = 20
)

// Job is a delivery of a record. Offsets begin at 0, and deliveries at 1.
type Job struct {
	Offset     int64
	Deliveries int
}

// Worker is one client of a queue. It holds the jobs of its last take.
type Worker interface {
	// Take settles the jobs that it holds as done, and takes up to PerTake others. It returns when it has the jobs and
	// all settlements are confirmed.
	Take(ctx context.Context) ([]Job, error)
	// Settle does the same without taking any.
	Settle(ctx context.Context) error
}

// Jobs returns how many records the topic of a queue has.
func (w *Workload) Jobs() int { return w.WarmRecords + w.Records }

// CheckQueue returns an error unless WorkOff can run the workload.
func (w *Workload) CheckQueue() error {
	if w.Partitions != 1 || w.PerTake < 1 || w.Jobs()%w.PerTake != 0 || w.Jobs()%FillBatch != 0 {
		return fmt.Errorf("a queue needs one partition, with whole takes and whole batches of %d", FillBatch)
	}
	if w.Clients < 1 || min(w.WarmRecords, w.Records) < w.Clients*w.PerTake {
		return errors.New("the warm-up and the measured time each need a take for every worker")
	}
	return nil
}

// Fill has the producers fill the topic of a queue. Each operation sends one batch of FillBatch records.
func Fill(workload *Workload, producers []Operation) error {
	return Together(len(producers), func(producer int) error {
		for batch := producer; batch < workload.Jobs()/FillBatch; batch += len(producers) {
			if err := producers[producer](); err != nil {
				return err
			}
		}
		return nil
	})
}

// WorkOff makes the workers settle all jobs of a filled topic. It fails unless each was delivered and settled once.
//
// First each worker settles one take, and so has joined. The measured time runs from when WarmRecords jobs are settled
// until all are. A job counts when its settlement is confirmed. The latency is that of the calls that settle.
func WorkOff(workload *Workload, workers []Worker) (*Load, error) {
	tally := &tally{workload: workload, unclaimed: workload.Jobs(), isSettled: make([]bool, workload.Jobs()),
		histogram: Latencies{}}
	if err := Together(len(workers), func(worker int) error { return tally.work(workers[worker], 1) }); err != nil {
		return nil, err
	}
	if err := <-start(len(workers), func(worker int) error { return tally.work(workers[worker], workload.Jobs()) }); err != nil {
		return nil, err
	}
	if tally.settled != workload.Jobs() {
		return nil, fmt.Errorf("%d of %d jobs were settled", tally.settled, workload.Jobs())
	}
	return tally.watch.Load(workload.RecordBytes, tally.settled-tally.warm, tally.histogram), nil
}

// tally knows which jobs are settled.
type tally struct {
	workload *Workload

	mu sync.Mutex
	// The number of jobs that no worker holds or has asked for. At 0 no worker asks, so none waits at the empty queue.
	unclaimed int
	isSettled []bool
	settled   int
	// Jobs that were settled when the watch began; 0 before that.
	warm      int
	watch     Stopwatch
	histogram Latencies
}

// work takes and settles jobs until `takes` calls have returned some, or none are left.
func (t *tally) work(worker Worker, takes int) error {
	var held []Job
	idleSince := time.Now()
	for takes > 0 && t.claim() {
		began := time.Now()
		ctx, cancel := context.WithDeadline(context.Background(), idleSince.Add(settleTimeout))
		taken, err := worker.Take(ctx)
		cancel()
		if err != nil {
			return err
		}
		if len(taken) > t.workload.PerTake {
			return fmt.Errorf("a take of %d got %d jobs", t.workload.PerTake, len(taken))
		}
		if err := t.note(held, t.workload.PerTake-len(taken), began); err != nil {
			return err
		}
		if held = taken; len(held) > 0 {
			takes, idleSince = takes-1, time.Now()
		}
	}
	if len(held) == 0 {
		return nil
	}
	began := time.Now()
	ctx, cancel := context.WithTimeout(context.Background(), settleTimeout)
	defer cancel()
	if err := worker.Settle(ctx); err != nil {
		return err
	}
	return t.note(held, 0, began)
}

func (t *tally) claim() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.unclaimed <= 0 {
		return false
	}
	t.unclaimed -= t.workload.PerTake
	return true
}

// note counts the jobs that a call has settled. `missing` is how many fewer jobs it got than it had claimed.
func (t *tally) note(settled []Job, missing int, began time.Time) error {
	took := time.Since(began)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.unclaimed += missing
	for _, job := range settled {
		if job.Offset < 0 || job.Offset >= int64(len(t.isSettled)) {
			return fmt.Errorf("job %d was never sent", job.Offset)
		}
		if t.isSettled[job.Offset] || job.Deliveries != 1 {
			return fmt.Errorf("job %d was delivered more than once", job.Offset)
		}
		t.isSettled[job.Offset] = true
	}
	t.settled += len(settled)
	if t.warm > 0 && len(settled) > 0 {
		t.histogram.Record(took)
	}
	if t.warm == 0 && t.settled >= t.workload.WarmRecords {
		t.warm, t.watch = t.settled, StartWatch()
	}
	return nil
}
