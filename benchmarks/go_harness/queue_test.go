package harness

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
)

// list is a queue that gives its jobs in order, at most `most` in a take.
type list struct {
	mu      sync.Mutex
	jobs    []Job
	most    int
	settled int
	refusal error
}

type listWorker struct {
	*list
	held int
}

func (w *listWorker) Take(ctx context.Context) ([]Job, error) {
	if err := w.Settle(ctx); err != nil {
		return nil, err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.jobs) == 0 {
		return nil, errors.New("a worker would wait at the empty queue")
	}
	w.held = min(w.most, len(w.jobs))
	taken := w.jobs[:w.held]
	w.jobs = w.jobs[w.held:]
	return taken, nil
}

func (w *listWorker) Settle(context.Context) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.settled, w.held = w.settled+w.held, 0
	return w.refusal
}

var queueWorkload = Workload{Partitions: 1, RecordBytes: 10, Records: 800, WarmRecords: 200, Clients: 5, PerTake: 20}

func workOff(change func(*list)) (*list, *Load, error) {
	queue := &list{most: queueWorkload.PerTake}
	for offset := range queueWorkload.Jobs() {
		queue.jobs = append(queue.jobs, Job{int64(offset), 1})
	}
	change(queue)
	workers := make([]Worker, queueWorkload.Clients)
	for worker := range workers {
		workers[worker] = &listWorker{list: queue}
	}
	load, err := WorkOff(&queueWorkload, workers)
	return queue, load, err
}

func TestAllJobsAreSettledAndTheWarmUpIsNotCounted(t *testing.T) {
	// With takes of 7, the warm-up ends at 203 jobs.
	for most, counted := range map[int]int{20: 800, 7: 797} {
		queue, load, err := workOff(func(queue *list) { queue.most = most })
		if err != nil || queue.settled != 1000 || load.Records != counted || load.Bytes != 10*counted {
			t.Errorf("takes of %d: %d settled, load %+v, error %v", most, queue.settled, load, err)
		}
	}
}

func TestAQueueThatBreaksItsPromiseFailsTheRun(t *testing.T) {
	for _, fault := range []struct {
		change func(*list)
		said   string
	}{
		{func(queue *list) { queue.jobs[999].Offset = 3 }, "job 3 was delivered more than once"},
		{func(queue *list) { queue.jobs[500].Deliveries = 2 }, "job 500 was delivered more than once"},
		{func(queue *list) { queue.jobs[500].Offset = 1000 }, "job 1000 was never sent"},
		{func(queue *list) { queue.most = 21 }, "a take of 20 got 21 jobs"},
		{func(queue *list) { queue.refusal = errors.New("refused") }, "refused"},
	} {
		if _, _, err := workOff(fault.change); err == nil || !strings.Contains(err.Error(), fault.said) {
			t.Errorf("%v instead of %q", err, fault.said)
		}
	}
}
