package main

import (
	"log"
	"sync/atomic"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"penstock/benchmarks/harness"
)

// Messages of a stream that are requested in advance.
const prefetch = 5_000

// consume reads the streams once, from their starts. The workload's form makes no difference: every way of reading a
// stream delivers single messages.
func consume(connection *nats.Conn, workload *Workload) (*harness.Load, error) {
	if !workload.Cold {
		// A cold server has no warm-up.
		if err := read(connection, workload, min(workload.WarmRecords, workload.Records)); err != nil {
			return nil, err
		}
	}
	watch := harness.StartWatch()
	if err := read(connection, workload, workload.Records); err != nil {
		return nil, err
	}
	return watch.Load(workload.RecordBytes, workload.Records, nil), nil
}

// read returns after `records` messages.
func read(connection *nats.Conn, workload *Workload, records int) error {
	if records == 0 {
		return nil
	}
	broken, finished := newFailure(), make(chan struct{})
	count := atomic.Int64{}
	stop, err := subscribe(connection, workload, func(jetstream.Msg) {
		if count.Add(1) == int64(records) {
			close(finished)
		}
	})
	if err != nil {
		return err
	}
	defer stop()
	return await(finished, broken)
}

// subscribe starts an ordered consumer for each stream, from its start. A goroutine for each stream calls the handler.
func subscribe(
	connection *nats.Conn, workload *Workload, handler func(jetstream.Msg),
) (stop func(), err error) {
	js, err := newJetStream(connection)
	if err != nil {
		return nil, err
	}
	var running []jetstream.ConsumeContext
	stop = func() {
		for _, one := range running {
			one.Stop()
		}
	}
	// An ordered consumer recovers by itself, for example if a request reaches a server that does not know it yet. If
	// messages are still missing at the end, the run fails, and the reason is among these errors.
	told := func(_ jetstream.ConsumeContext, err error) { log.Println("consumer:", err) }
	ctx, cancel := limited()
	defer cancel()
	for partition := range workload.Partitions {
		consumer, err := js.OrderedConsumer(ctx, workload.stream(partition), jetstream.OrderedConsumerConfig{})
		if err != nil {
			stop()
			return nil, err
		}
		one, err := consumer.Consume(handler, jetstream.PullMaxMessages(prefetch), jetstream.ConsumeErrHandler(told))
		if err != nil {
			stop()
			return nil, err
		}
		running = append(running, one)
	}
	return stop, nil
}
