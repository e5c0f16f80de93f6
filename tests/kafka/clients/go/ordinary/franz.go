// The programs with franz-go.
package main

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

var franzRoles = roles{
	"produce": franzProduce, "consume": franzConsume, "transact": franzTransact, "copy": franzCopy,
	"search": franzSearch, "read": franzRead,
}

func franzOptions(more ...kgo.Opt) []kgo.Opt {
	return append(more, kgo.SeedBrokers(boot...), kgo.RecordPartitioner(kgo.ManualPartitioner()))
}

func franzMember(j *job, more ...kgo.Opt) []kgo.Opt {
	if j.settings["protocol"] == "consumer" {
		more = append(more, kgo.ServerSideBalancer())
	}
	lost := kgo.OnPartitionsLost(func(_ context.Context, _ *kgo.Client, lost map[string][]int32) {
		if len(lost) > 0 {
			j.say("lost", fields{})
		}
	})
	return franzOptions(append(more, kgo.ConsumeTopics(j.settings["topic"]), kgo.ConsumerGroup(j.settings["group"]), lost)...)
}

func franzRecords(j *job, fetches kgo.Fetches) []*kgo.Record {
	fetches.EachError(func(_ string, _ int32, err error) { j.failed("poll", err) })
	return fetches.Records()
}

func franzProduce(j *job) error {
	client, err := kgo.NewClient(franzOptions()...)
	if err != nil {
		return err
	}
	defer client.Close()
	for !j.isStoppedWithin(pause) {
		partition, value := j.nextRecord()
		record := &kgo.Record{Topic: j.settings["topic"], Partition: partition, Value: []byte(value)}
		client.Produce(always, record, func(_ *kgo.Record, err error) { j.sent(value, err) })
	}
	return client.Flush(always)
}

type franzBalancer struct {
	kgo.GroupBalancer
	j *job
}

func (franzBalancer) ProtocolName() string { return "own" }

func (b franzBalancer) MemberBalancer(members []kmsg.JoinGroupResponseMember) (kgo.GroupMemberBalancer, map[string]struct{}, error) {
	b.j.say("assignor", fields{})
	return b.GroupBalancer.MemberBalancer(members)
}

func franzConsume(j *job) error {
	committed := func(_ *kgo.Client, _ *kmsg.OffsetCommitRequest, answer *kmsg.OffsetCommitResponse, err error) {
		if j.failed("commit", err) || answer == nil {
			return
		}
		for _, topic := range answer.Topics {
			for _, partition := range topic.Partitions {
				j.failed("commit", kerr.ErrorForCode(partition.ErrorCode))
			}
		}
	}
	way, options := j.settings["commit"], franzMember(j, kgo.DisableAutoCommit())
	if way == "auto" {
		options = franzMember(j, kgo.AutoCommitCallback(committed))
	}
	if j.settings["assignor"] == "own" {
		options = append(options, kgo.Balancers(franzBalancer{kgo.RangeBalancer(), j}, kgo.RangeBalancer()))
	}
	client, err := kgo.NewClient(options...)
	if err != nil {
		return err
	}
	defer client.Close()
	handled := map[int32]*kgo.Record{}
	for !j.isStopped() {
		records := franzRecords(j, client.PollFetches(j.running))
		for _, record := range records {
			j.record(record.Partition, record.Key, record.Value)
			handled[record.Partition] = record
			if way == "record" {
				j.failed("commit", client.CommitRecords(always, record))
			}
		}
		switch {
		case len(records) == 0:
		case way == "sync":
			j.failed("commit", client.CommitUncommittedOffsets(always))
		case way == "async":
			client.CommitOffsets(always, client.UncommittedOffsets(), committed)
		case way == "map":
			j.failed("commit", client.CommitRecords(always, slices.Collect(maps.Values(handled))...))
		}
	}
	if way == "auto" || way == "async" {
		j.failed("commit", client.CommitUncommittedOffsets(always))
	}
	return nil
}

func franzTransact(j *job) error {
	client, err := kgo.NewClient(franzOptions(kgo.TransactionalID(j.settings["id"]))...)
	if err != nil {
		return err
	}
	defer client.Close()
	for !j.isStopped() {
		name, commits := j.nextTransaction()
		if err := client.BeginTransaction(); err != nil {
			return err
		}
		var records []*kgo.Record
		for partition := range int32(partitions) {
			value := fmt.Append(nil, name, "/", partition)
			records = append(records, &kgo.Record{Topic: j.settings["topic"], Partition: partition, Value: value})
		}
		if err := client.ProduceSync(always, records...).FirstErr(); err != nil {
			return err
		}
		j.holdOpen()
		if err := client.EndTransaction(always, kgo.TransactionEndTry(commits)); err != nil {
			return err
		}
		if commits {
			j.sent(name, nil)
		}
	}
	return nil
}

// After an abort the session goes back to the committed offsets, so the records come again.
func franzCopy(j *job) error {
	session, err := kgo.NewGroupTransactSession(
		franzMember(j, kgo.TransactionalID(j.settings["id"]), kgo.FetchIsolationLevel(kgo.ReadCommitted()))...)
	if err != nil {
		return err
	}
	defer session.Close()
	for !j.isStopped() {
		records := franzRecords(j, session.PollFetches(j.running))
		if len(records) == 0 {
			continue
		}
		if err := session.Begin(); err != nil {
			return err
		}
		commits := j.next()%3 != 2
		var copies []*kgo.Record
		for _, record := range records {
			value := []byte(j.value(string(record.Value), commits))
			copies = append(copies, &kgo.Record{Topic: j.settings["to"], Partition: record.Partition, Value: value})
		}
		if err := session.ProduceSync(always, copies...).FirstErr(); err != nil {
			return err
		}
		committed, err := session.End(always, kgo.TransactionEndTry(commits))
		if err != nil {
			return err
		}
		for _, record := range records {
			if committed {
				j.record(record.Partition, record.Key, record.Value)
			}
		}
	}
	return nil
}

func franzSearch(j *job) error {
	client, err := kgo.NewClient(franzOptions()...)
	if err != nil {
		return err
	}
	defer client.Close()
	for !j.isStoppedWithin(pause) {
		for _, time := range j.times() {
			partition := kmsg.NewListOffsetsRequestTopicPartition()
			partition.Timestamp = time
			request := kmsg.NewPtrListOffsetsRequest()
			request.Topics = []kmsg.ListOffsetsRequestTopic{
				{Topic: j.settings["topic"], Partitions: []kmsg.ListOffsetsRequestTopicPartition{partition}},
			}
			answer, err := request.RequestWith(always, client)
			if err != nil {
				return err
			}
			found := answer.Topics[0].Partitions[0]
			if err := kerr.ErrorForCode(found.ErrorCode); err != nil {
				return err
			}
			j.say("found", fields{"time": time, "offset": found.Offset})
		}
	}
	return nil
}

func franzRead(j *job) error {
	start := map[string]map[int32]kgo.Offset{j.settings["topic"]: {0: kgo.NewOffset().AtStart()}}
	options := franzOptions(kgo.ConsumePartitions(start))
	if j.settings["isolation"] == "read_committed" {
		options = append(options, kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	}
	client, err := kgo.NewClient(options...)
	if err != nil {
		return err
	}
	defer client.Close()
	for !j.isStopped() {
		fetches, end := client.PollFetches(j.running), int64(0)
		fetches.EachPartition(func(partition kgo.FetchTopicPartition) { end = partition.HighWatermark })
		for _, record := range franzRecords(j, fetches) {
			j.record(0, record.Key, record.Value)
			if record.Offset+1 >= end {
				j.say("end", fields{})
				return nil
			}
		}
	}
	return nil
}
