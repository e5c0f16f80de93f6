package main

import (
	"encoding/binary"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"penstock/benchmarks/harness"
)

// Shortest pause between two checks for due records.
const shortestSleep = 200 * time.Microsecond

// pace is an open loop: record i is due at began + i / rate. See benchmarks/pace.py.
type pace struct {
	workload *Workload
	began    time.Time
	step     time.Duration
	first    int // the first record that is counted
	total    int

	mu        sync.Mutex
	histogram harness.Latencies
	settled   int
	finished  chan struct{}
}

func newPace(workload *Workload) *pace {
	first := int(float64(workload.Rate)*workload.WarmSeconds + 0.5)
	total := first + int(float64(workload.Rate)*workload.Seconds+0.5)
	step := time.Second / time.Duration(workload.Rate)
	return &pace{workload: workload, step: step, first: first, total: total, histogram: harness.Latencies{},
		finished: make(chan struct{})}
}

func (p *pace) due(number int) time.Time { return p.began.Add(time.Duration(number) * p.step) }

// settle counts the record of this message as acknowledged or consumed now. The message has the record's number.
func (p *pace) settle(data []byte) {
	number, now := int(binary.BigEndian.Uint64(data)), time.Now()
	p.mu.Lock()
	defer p.mu.Unlock()
	if number >= p.first {
		p.histogram.Record(now.Sub(p.due(number)))
	}
	p.settled++
	if p.settled == p.total {
		close(p.finished)
	}
}

// paced runs open_loop and tail. Both publish alike; a record is settled by its acknowledgement or by a consumer.
func paced(connection *nats.Conn, workload *Workload) (*harness.Load, error) {
	pace, broken := newPace(workload), newFailure()
	isTail := workload.Kind == "tail"
	js, err := newAsync(connection, broken, func(msg *nats.Msg) {
		if !isTail {
			pace.settle(msg.Data)
		}
	})
	if err != nil {
		return nil, err
	}
	if isTail {
		settle := func(msg jetstream.Msg) { pace.settle(msg.Data()) }
		stop, err := subscribe(connection, workload, settle)
		if err != nil {
			return nil, err
		}
		defer stop()
	}
	watch, err := pace.publish(js)
	if err != nil {
		return nil, err
	}
	// With tail, failed acknowledgements fail the run as well.
	if err := await(js.PublishAsyncComplete(), broken); err != nil {
		return nil, err
	}
	if err := await(pace.finished, broken); err != nil {
		return nil, err
	}
	return watch.Load(workload.RecordBytes, pace.total-pace.first, pace.histogram), nil
}

// publish sends each record when it is due. The stopwatch starts with the first counted record.
func (p *pace) publish(js jetstream.JetStream) (watch harness.Stopwatch, err error) {
	pattern, patience := harness.Payload(p.workload.RecordBytes), jetstream.WithStallWait(requestTimeout)
	subjects := make([]string, p.workload.Partitions)
	for partition := range subjects {
		subjects[partition] = p.workload.subject(partition)
	}
	p.began = time.Now()
	for number := range p.total {
		if wait := time.Until(p.due(number)); wait > 0 {
			time.Sleep(max(wait, shortestSleep))
		}
		if number == p.first {
			watch = harness.StartWatch()
		}
		data := append([]byte(nil), pattern...)
		binary.BigEndian.PutUint64(data, uint64(number))
		if _, err := js.PublishAsync(subjects[number%len(subjects)], data, patience); err != nil {
			return watch, err
		}
	}
	return watch, nil
}
