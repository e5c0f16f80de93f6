// The programs with sarama. It does not tell a program of lost partitions, and ignores offsets of former ones.
package main

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/IBM/sarama"
)

var saramaRoles = roles{
	"produce": saramaProduce, "consume": saramaConsume, "transact": saramaTransact, "copy": saramaCopy,
	"search": saramaSearch, "read": saramaRead,
}

func saramaConfig() *sarama.Config {
	config := sarama.NewConfig()
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Producer.Partitioner = sarama.NewManualPartitioner
	config.Producer.Return.Successes = true
	config.Consumer.Return.Errors = true
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	return config
}

func saramaTransactional(j *job) (sarama.SyncProducer, error) {
	config := saramaConfig()
	config.Producer.Idempotent = true
	config.Producer.Transaction.ID = j.settings["id"]
	config.Net.MaxOpenRequests = 1
	return sarama.NewSyncProducer(boot, config)
}

func saramaSend(producer sarama.SyncProducer, topic string, partition int32, value string) error {
	_, _, err := producer.SendMessage(&sarama.ProducerMessage{Topic: topic, Partition: partition, Value: sarama.StringEncoder(value)})
	return err
}

func saramaEnd(producer sarama.SyncProducer, commits bool) error {
	if commits {
		return producer.CommitTxn()
	}
	return producer.AbortTxn()
}

func saramaProduce(j *job) error {
	producer, err := sarama.NewSyncProducer(boot, saramaConfig())
	if err != nil {
		return err
	}
	for !j.isStoppedWithin(pause) {
		partition, value := j.nextRecord()
		j.sent(value, saramaSend(producer, j.settings["topic"], partition, value))
	}
	return producer.Close()
}

// A handler gets all messages of a partition that are waiting. A commit may wait for a fetch on the same connection,
// so one for each message would not keep up.
type saramaHandler func(sarama.ConsumerGroupSession, []*sarama.ConsumerMessage)

func (saramaHandler) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (saramaHandler) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (handle saramaHandler) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for {
		select {
		case message, isOpen := <-claim.Messages():
			if !isOpen {
				return nil
			}
			messages := []*sarama.ConsumerMessage{message}
			for range len(claim.Messages()) {
				if message := <-claim.Messages(); message != nil {
					messages = append(messages, message)
				}
			}
			handle(session, messages)
		case <-session.Context().Done():
			return nil
		}
	}
}

func saramaMember(running context.Context, j *job, config *sarama.Config, handler saramaHandler) error {
	member, err := sarama.NewConsumerGroup(boot, j.settings["group"], config)
	if err != nil {
		return err
	}
	go func() {
		for err := range member.Errors() {
			j.failed("poll", err)
		}
	}()
	for running.Err() == nil && err == nil {
		err = member.Consume(running, []string{j.settings["topic"]}, handler)
	}
	return errors.Join(err, member.Close())
}

type saramaStrategy struct {
	sarama.BalanceStrategy
	j *job
}

func (saramaStrategy) Name() string { return "own" }

func (s saramaStrategy) Plan(members map[string]sarama.ConsumerGroupMemberMetadata, topics map[string][]int32) (sarama.BalanceStrategyPlan, error) {
	s.j.say("assignor", fields{})
	return s.BalanceStrategy.Plan(members, topics)
}

func saramaConsume(j *job) error {
	config := saramaConfig()
	config.Consumer.Offsets.AutoCommit.Enable = j.settings["commit"] == "auto"
	if j.settings["assignor"] == "own" {
		usual := sarama.NewBalanceStrategyRange()
		config.Consumer.Group.Rebalance.GroupStrategies = []sarama.BalanceStrategy{saramaStrategy{usual, j}, usual}
	}
	return saramaMember(j.running, j, config, func(session sarama.ConsumerGroupSession, messages []*sarama.ConsumerMessage) {
		for _, message := range messages {
			j.record(message.Partition, message.Key, message.Value)
			session.MarkMessage(message, "")
		}
		if j.settings["commit"] == "sync" {
			session.Commit()
		}
	})
}

func saramaTransact(j *job) error {
	producer, err := saramaTransactional(j)
	if err != nil {
		return err
	}
	defer producer.Close()
	for !j.isStopped() {
		name, commits := j.nextTransaction()
		if err := producer.BeginTxn(); err != nil {
			return err
		}
		for partition := range int32(partitions) {
			if err := saramaSend(producer, j.settings["topic"], partition, fmt.Sprint(name, "/", partition)); err != nil {
				return err
			}
		}
		j.holdOpen()
		if err := saramaEnd(producer, commits); err != nil {
			return err
		}
		if commits {
			j.sent(name, nil)
		}
	}
	return nil
}

func saramaCopy(j *job) error {
	producer, err := saramaTransactional(j)
	if err != nil {
		return err
	}
	defer producer.Close()
	try := func(messages []*sarama.ConsumerMessage, commits bool) error {
		if err := producer.BeginTxn(); err != nil {
			return err
		}
		var copies []*sarama.ProducerMessage
		for _, message := range messages {
			value := sarama.StringEncoder(j.value(string(message.Value), commits))
			copies = append(copies, &sarama.ProducerMessage{Topic: j.settings["to"], Partition: message.Partition, Value: value})
		}
		if each, ok := errors.AsType[sarama.ProducerErrors](producer.SendMessages(copies)); ok {
			return each[0].Err
		}
		if err := producer.AddMessageToTxn(messages[len(messages)-1], j.settings["group"], nil); err != nil {
			return err
		}
		return saramaEnd(producer, commits)
	}
	config := saramaConfig()
	config.Consumer.Offsets.AutoCommit.Enable = false
	config.Consumer.IsolationLevel = sarama.ReadCommitted
	running, stop := context.WithCancel(j.running)
	defer stop()
	var turn sync.Mutex // each partition has a goroutine, and they share the producer
	var failure error
	err = saramaMember(running, j, config, func(_ sarama.ConsumerGroupSession, messages []*sarama.ConsumerMessage) {
		turn.Lock()
		defer turn.Unlock()
		if failure == nil && j.next()%3 == 1 {
			failure = try(messages, false)
		}
		if failure == nil {
			failure = try(messages, true)
		}
		if failure != nil {
			stop()
			return
		}
		for _, message := range messages {
			j.record(message.Partition, message.Key, message.Value)
		}
	})
	if failure != nil {
		return failure
	}
	return err
}

func saramaSearch(j *job) error {
	client, err := sarama.NewClient(boot, saramaConfig())
	if err != nil {
		return err
	}
	defer client.Close()
	for !j.isStoppedWithin(pause) {
		for _, time := range j.times() {
			offset, err := client.GetOffset(j.settings["topic"], 0, time)
			if err != nil {
				return err
			}
			j.say("found", fields{"time": time, "offset": offset})
		}
	}
	return nil
}

func saramaRead(j *job) error {
	config := saramaConfig()
	if j.settings["isolation"] == "read_committed" {
		config.Consumer.IsolationLevel = sarama.ReadCommitted
	}
	consumer, err := sarama.NewConsumer(boot, config)
	if err != nil {
		return err
	}
	defer consumer.Close()
	partition, err := consumer.ConsumePartition(j.settings["topic"], 0, sarama.OffsetOldest)
	if err != nil {
		return err
	}
	defer partition.Close()
	for {
		select {
		case message := <-partition.Messages():
			j.record(0, message.Key, message.Value)
			if message.Offset+1 >= partition.HighWaterMarkOffset() {
				j.say("end", fields{})
				return nil
			}
		case err := <-partition.Errors():
			j.failed("poll", err)
		case <-j.running.Done():
			return nil
		}
	}
}
