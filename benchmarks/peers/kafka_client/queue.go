package main

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"penstock/benchmarks/harness"
)

// queue fills the topic, and lets the members of a share group drain it.
func queue(seeds kgo.Opt, workload *harness.Workload) (*harness.Load, error) {
	if err := workload.CheckQueue(); err != nil {
		return nil, err
	}
	if err := startAtEarliest(seeds, workload.Name); err != nil {
		return nil, fmt.Errorf("share.auto.offset.reset: %w", err)
	}
	if err := fillQueue(seeds, workload); err != nil {
		return nil, err
	}
	members, workers := make([]*shareMember, workload.Clients), make([]harness.Worker, workload.Clients)
	for number := range members {
		member, err := newShareMember(seeds, workload)
		if err != nil {
			return nil, err
		}
		members[number], workers[number] = member, member
	}
	load, err := harness.WorkOff(workload, workers)
	if err != nil {
		return nil, err
	}
	// Members that stayed would time out during the next workload.
	return load, harness.Together(len(members), func(member int) error {
		members[member].client.Close()
		return nil
	})
}

func startAtEarliest(seeds kgo.Opt, group string) error {
	client, err := kgo.NewClient(seeds, kgo.DisableClientMetrics())
	if err != nil {
		return err
	}
	defer client.Close()
	request := kmsg.NewPtrIncrementalAlterConfigsRequest()
	request.Resources = []kmsg.IncrementalAlterConfigsRequestResource{{
		ResourceType: kmsg.ConfigResourceTypeGroupConfig,
		ResourceName: group,
		Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{
			{Name: "share.auto.offset.reset", Op: kmsg.IncrementalAlterConfigOpSet, Value: kmsg.StringPtr("earliest")},
		},
	}}
	response, err := request.RequestWith(context.Background(), client)
	if err != nil {
		return err
	}
	if len(response.Resources) != 1 {
		return errors.New("the answer is not about one group")
	}
	return kerr.ErrorForCode(response.Resources[0].ErrorCode)
}

func fillQueue(seeds kgo.Opt, workload *harness.Workload) error {
	value, producers := harness.Payload(workload.RecordBytes), make([]harness.Operation, harness.Fillers)
	for producer := range producers {
		client, err := newProducer(seeds, workload, kgo.ManualFlushing())
		if err != nil {
			return err
		}
		defer client.Close()
		producers[producer] = func() error {
			ctx, first := context.Background(), kgo.AbortingFirstErrPromise(client)
			for range harness.FillBatch {
				client.Produce(ctx, &kgo.Record{Value: value}, first.Promise())
			}
			return errors.Join(client.Flush(ctx), first.Err())
		}
	}
	return harness.Fill(workload, producers)
}

// shareMember fetches only while it polls, and no more than a take. Its acknowledgements go with the next fetch.
type shareMember struct {
	client  *kgo.Client
	refusal atomic.Pointer[error]
}

func newShareMember(seeds kgo.Opt, workload *harness.Workload) (member *shareMember, err error) {
	member = &shareMember{}
	answered := func(_ *kgo.Client, results kgo.ShareAckResults) {
		if err := results.Error(); err != nil {
			member.refusal.Store(&err)
		}
	}
	member.client, err = kgo.NewClient(seeds, kgo.ShareGroup(workload.Name), kgo.ConsumeTopics(workload.Name),
		kgo.ShareMaxRecords(int32(workload.PerTake)), kgo.ShareMaxRecordsStrict(), kgo.ShareAckCallback(answered),
		kgo.DisableClientMetrics())
	return member, err
}

func (m *shareMember) Take(ctx context.Context) ([]harness.Job, error) {
	m.client.MarkAcks(kgo.AckAccept)
	fetches := m.client.PollFetches(ctx)
	if err := fetches.Err(); err != nil {
		return nil, err
	}
	var jobs []harness.Job
	fetches.EachRecord(func(record *kgo.Record) {
		jobs = append(jobs, harness.Job{Offset: record.Offset, Deliveries: int(record.DeliveryCount())})
	})
	return jobs, m.confirmed(ctx)
}

func (m *shareMember) Settle(ctx context.Context) error {
	m.client.MarkAcks(kgo.AckAccept)
	return m.confirmed(ctx)
}

// confirmed waits for the answers to all acknowledgements. After a fetch they are there already.
func (m *shareMember) confirmed(ctx context.Context) error {
	if err := m.client.FlushAcks(ctx); err != nil {
		return err
	}
	if refusal := m.refusal.Load(); refusal != nil {
		return fmt.Errorf("an acknowledgement was refused: %w", *refusal)
	}
	return nil
}
