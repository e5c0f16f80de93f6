// The programs with kafka-go. It has no transactions, and does not tell a program of lost partitions.
package main

import (
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/segmentio/kafka-go"
)

var segmentioRoles = roles{
	"produce": segmentioProduce, "consume": segmentioConsume, "search": segmentioSearch, "read": segmentioRead,
}

func segmentioProduce(j *job) error {
	writer := &kafka.Writer{Addr: kafka.TCP(boot...), Topic: j.settings["topic"], RequiredAcks: kafka.RequireAll}
	for !j.isStoppedWithin(pause) {
		_, value := j.nextRecord()
		err := writer.WriteMessages(always, kafka.Message{Value: []byte(value)})
		if each, ok := errors.AsType[kafka.WriteErrors](err); ok {
			err = each[0]
		}
		j.sent(value, err)
	}
	return writer.Close()
}

type segmentioBalancer struct {
	kafka.RangeGroupBalancer
	j *job
}

func (segmentioBalancer) ProtocolName() string { return "own" }

func (b segmentioBalancer) AssignGroups(members []kafka.GroupMember, all []kafka.Partition) kafka.GroupMemberAssignments {
	b.j.say("assignor", fields{})
	return b.RangeGroupBalancer.AssignGroups(members, all)
}

func segmentioConsume(j *job) error {
	way := j.settings["commit"]
	config := kafka.ReaderConfig{Brokers: boot, GroupID: j.settings["group"], Topic: j.settings["topic"]}
	if way == "auto" {
		config.CommitInterval = time.Second
	}
	if j.settings["assignor"] == "own" {
		config.GroupBalancers = []kafka.GroupBalancer{segmentioBalancer{j: j}, kafka.RangeGroupBalancer{}}
	}
	reader := kafka.NewReader(config)
	defer reader.Close()
	handled := map[int]kafka.Message{}
	for {
		message, err := reader.FetchMessage(j.running)
		if j.isStopped() {
			return nil
		}
		if j.failed("poll", err) {
			continue
		}
		j.record(int32(message.Partition), message.Key, message.Value)
		if way != "map" {
			clear(handled)
		}
		handled[message.Partition] = message
		j.failed("commit", reader.CommitMessages(always, slices.Collect(maps.Values(handled))...))
	}
}

func segmentioSearch(j *job) error {
	client, topic := &kafka.Client{Addr: kafka.TCP(boot...)}, j.settings["topic"]
	for !j.isStoppedWithin(pause) {
		for _, at := range j.times() {
			asked := map[string][]kafka.OffsetRequest{topic: {kafka.TimeOffsetOf(0, time.UnixMilli(at))}}
			answer, err := client.ListOffsets(always, &kafka.ListOffsetsRequest{Topics: asked})
			if err != nil {
				return err
			}
			found := answer.Topics[topic][0]
			if found.Error != nil {
				return found.Error
			}
			offset := int64(-1)
			for offset = range found.Offsets {
			}
			j.say("found", fields{"time": at, "offset": offset})
		}
	}
	return nil
}

func segmentioRead(j *job) error {
	config := kafka.ReaderConfig{Brokers: boot, Topic: j.settings["topic"]}
	if j.settings["isolation"] == "read_committed" {
		config.IsolationLevel = kafka.ReadCommitted
	}
	reader := kafka.NewReader(config)
	defer reader.Close()
	for {
		message, err := reader.ReadMessage(j.running)
		if err != nil {
			return err
		}
		j.record(0, message.Key, message.Value)
		if message.Offset+1 >= message.HighWaterMark {
			j.say("end", fields{})
			return nil
		}
	}
}
