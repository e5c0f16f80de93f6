package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"penstock/benchmarks/harness"
)

const joinTimeout = 2 * time.Minute

// commits joins groups that have a member for each partition. Then each member commits one offset after the other.
func commits(seeds kgo.Opt, workload *harness.Workload) (*harness.Load, error) {
	if workload.Clients%workload.Partitions != 0 || workload.Records < 2*workload.Partitions {
		return nil, errors.New("each group needs a member for each partition, and each partition two records")
	}
	if err := fill(seeds, workload); err != nil {
		return nil, err
	}
	owners := newOwners(workload.Clients)
	members := make([]*kgo.Client, workload.Clients)
	for member := range members {
		var err error
		if members[member], err = join(seeds, workload, member, owners); err != nil {
			return nil, err
		}
	}
	partitions, err := owners.await()
	if err != nil {
		return nil, err
	}
	operations := make([]harness.Operation, len(members))
	for member, client := range members {
		operations[member] = committer(client, workload, partitions[member])
	}
	load, err := harness.ClosedLoop(workload, 0, operations)
	if err != nil {
		return nil, err
	}
	// Members that stayed would time out during the next workload.
	return load, harness.Together(len(members), func(member int) error {
		members[member].Close()
		return nil
	})
}

// fill writes the records whose offsets are committed: Penstock refuses a member's offset beyond the end of the log.
func fill(seeds kgo.Opt, workload *harness.Workload) error {
	client, err := newProducer(seeds, workload)
	if err != nil {
		return err
	}
	defer client.Close()
	value, records := harness.Payload(workload.RecordBytes), make([]*kgo.Record, workload.Records)
	for number := range records {
		records[number] = &kgo.Record{Partition: int32(number % workload.Partitions), Value: value}
	}
	return client.ProduceSync(context.Background(), records...).FirstErr()
}

// join starts a member, by the classic protocol. It sends heartbeats, and fetches no records.
func join(seeds kgo.Opt, workload *harness.Workload, member int, owners *owners) (*kgo.Client, error) {
	assigned := func(_ context.Context, _ *kgo.Client, given map[string][]int32) {
		owners.set(member, slices.Clone(given[workload.Name]))
	}
	// The range assignor is eager: a member gives up all its partitions in each rebalance.
	revoked := func(context.Context, *kgo.Client, map[string][]int32) { owners.set(member, nil) }
	client, err := kgo.NewClient(seeds, kgo.ConsumerGroup(fmt.Sprintf("%s-%d", workload.Name, member/workload.Partitions)),
		kgo.Balancers(kgo.RangeBalancer()), kgo.DisableAutoCommit(), kgo.DisableClientMetrics(),
		kgo.OnPartitionsAssigned(assigned), kgo.OnPartitionsRevoked(revoked), kgo.OnPartitionsLost(revoked))
	if err != nil {
		return nil, err
	}
	client.PauseFetchTopics(workload.Name)
	client.AddConsumeTopics(workload.Name)
	return client, nil
}

// committer commits the offsets 1, 2, ... of a partition. At the end of the log it begins again.
func committer(client *kgo.Client, workload *harness.Workload, partition int32) harness.Operation {
	offset, end := int64(0), int64(workload.Records/workload.Partitions)
	return func() error {
		offset = offset%end + 1
		offsets := map[string]map[int32]kgo.EpochOffset{workload.Name: {partition: {Epoch: -1, Offset: offset}}}
		failure := errors.New("the commit was not sent")
		client.CommitOffsetsSync(context.Background(), offsets,
			func(_ *kgo.Client, _ *kmsg.OffsetCommitRequest, response *kmsg.OffsetCommitResponse, err error) {
				if failure = err; err == nil {
					failure = refusal(response)
				}
			})
		return failure
	}
}

// refusal returns an error unless the response accepts exactly one offset.
func refusal(response *kmsg.OffsetCommitResponse) error {
	if len(response.Topics) != 1 || len(response.Topics[0].Partitions) != 1 {
		return errors.New("the answer to a commit is not about one partition")
	}
	return kerr.ErrorForCode(response.Topics[0].Partitions[0].ErrorCode)
}

// owners knows the partitions of all members.
type owners struct {
	mu      sync.Mutex
	owned   [][]int32
	changed chan struct{}
}

func newOwners(members int) *owners {
	return &owners{owned: make([][]int32, members), changed: make(chan struct{}, 1)}
}

func (o *owners) set(member int, partitions []int32) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.owned[member] = partitions
	select {
	case o.changed <- struct{}{}:
	default:
	}
}

// await waits until each member has exactly one partition, and returns these.
func (o *owners) await() ([]int32, error) {
	deadline := time.After(joinTimeout)
	for {
		partitions := o.single()
		if len(partitions) == len(o.owned) {
			return partitions, nil
		}
		select {
		case <-o.changed:
		case <-deadline:
			return nil, fmt.Errorf("%d of %d members have one partition after %s", len(partitions), len(o.owned), joinTimeout)
		}
	}
}

func (o *owners) single() (partitions []int32) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, owned := range o.owned {
		if len(owned) == 1 {
			partitions = append(partitions, owned[0])
		}
	}
	return partitions
}
