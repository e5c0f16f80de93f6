package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"penstock/benchmarks/harness"
)

const durable = "workers"

var ack = []byte("+ACK")

// queue fills the stream, and lets workers drain it through one durable pull consumer, at that consumer's leader.
func queue(bootstrap string, connection *nats.Conn, workload *Workload) (*harness.Load, error) {
	if err := workload.CheckQueue(); err != nil {
		return nil, err
	}
	if err := publishFast(connection, workload, workload.Jobs()); err != nil {
		return nil, err
	}
	leader, err := createConsumer(connection, workload)
	if err != nil {
		return nil, err
	}
	address, err := addressOf(bootstrap, leader)
	if err != nil {
		return nil, err
	}
	workers := make([]harness.Worker, workload.Clients)
	for worker := range workers {
		if workers[worker], err = newPuller(address, workload); err != nil {
			return nil, err
		}
	}
	return harness.WorkOff(&workload.Workload, workers)
}

// createConsumer returns the name of the consumer's leader.
func createConsumer(connection *nats.Conn, workload *Workload) (string, error) {
	js, err := newJetStream(connection)
	if err != nil {
		return "", err
	}
	ctx, cancel := limited()
	defer cancel()
	// The default of 1,000 pending messages would hold up a pull until the acknowledgements before it are handled.
	consumer, err := js.CreateConsumer(ctx, workload.stream(0), jetstream.ConsumerConfig{
		Durable: durable, AckPolicy: jetstream.AckExplicitPolicy, Replicas: workload.Replication, MaxAckPending: -1,
	})
	if err != nil {
		return "", err
	}
	cluster := consumer.CachedInfo().Cluster
	if cluster == nil || len(cluster.Replicas) != workload.Replication-1 {
		return "", fmt.Errorf("the consumer does not have %d replicas", workload.Replication)
	}
	return cluster.Leader, nil
}

func addressOf(bootstrap, server string) (string, error) {
	for address := range strings.SplitSeq(bootstrap, ",") {
		connection, err := connect(address)
		if err != nil {
			return "", err
		}
		name := connection.ConnectedServerName()
		connection.Close()
		if name == server {
			return address, nil
		}
	}
	return "", fmt.Errorf("no server is named %q", server)
}

// puller sends the acknowledgements of a take and its next pull together, and then waits for all answers.
//
// The library's DoubleAck waits for each confirmation, and its Fetch subscribes anew each time, so neither is used.
type puller struct {
	connection          *nats.Conn
	perTake             int
	pullSubject         string
	pull                []byte
	jobs, confirmations *nats.Subscription
	// The reply subjects with which the jobs that it holds are acknowledged.
	held []string
}

func newPuller(address string, workload *Workload) (p *puller, err error) {
	p = &puller{
		perTake:     workload.PerTake,
		pullSubject: fmt.Sprintf("$JS.API.CONSUMER.MSG.NEXT.%s.%s", workload.stream(0), durable),
		pull:        fmt.Appendf(nil, `{"batch":%d,"expires":%d}`, workload.PerTake, requestTimeout/time.Nanosecond),
	}
	if p.connection, err = connect(address); err != nil {
		return nil, err
	}
	if p.jobs, err = p.connection.SubscribeSync(nats.NewInbox()); err != nil {
		return nil, err
	}
	p.confirmations, err = p.connection.SubscribeSync(nats.NewInbox())
	return p, err
}

func (p *puller) Take(ctx context.Context) ([]harness.Job, error) {
	if err := errors.Join(p.acknowledge(), p.connection.PublishRequest(p.pullSubject, p.jobs.Subject, p.pull)); err != nil {
		return nil, err
	}
	if err := p.confirmed(ctx); err != nil {
		return nil, err
	}
	jobs := make([]harness.Job, p.perTake)
	for number := range jobs {
		message, err := next(ctx, p.jobs)
		if err != nil {
			return nil, err
		}
		metadata, err := message.Metadata()
		if err != nil {
			return nil, err
		}
		jobs[number] = harness.Job{Offset: int64(metadata.Sequence.Stream) - 1, Deliveries: int(metadata.NumDelivered)}
		p.held = append(p.held, message.Reply)
	}
	return jobs, nil
}

func (p *puller) Settle(ctx context.Context) error {
	if err := p.acknowledge(); err != nil {
		return err
	}
	return p.confirmed(ctx)
}

func (p *puller) acknowledge() error {
	for _, subject := range p.held {
		if err := p.connection.PublishRequest(subject, p.confirmations.Subject, ack); err != nil {
			return err
		}
	}
	return nil
}

func (p *puller) confirmed(ctx context.Context) error {
	for range p.held {
		if _, err := next(ctx, p.confirmations); err != nil {
			return err
		}
	}
	p.held = p.held[:0]
	return nil
}

// next returns the next message. A status of the server is an error.
func next(ctx context.Context, subscription *nats.Subscription) (*nats.Msg, error) {
	message, err := subscription.NextMsgWithContext(ctx)
	if err == nil && message.Header.Get("Status") != "" {
		return nil, fmt.Errorf("the server says %s %s", message.Header.Get("Status"), message.Header.Get("Description"))
	}
	return message, err
}
