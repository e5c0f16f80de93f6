// Works without end with franz-go, as tests/kafka/clients/steady_program.py describes.
package main

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

const partitions, pause = 3, 200 * time.Millisecond

var ctx = context.Background()

func main() {
	topic, group, transactionalID := os.Args[2], os.Args[3], os.Args[4]
	common := []kgo.Opt{
		kgo.SeedBrokers(strings.Split(os.Args[1], ",")...), kgo.DefaultProduceTopic(topic),
		kgo.RecordPartitioner(kgo.ManualPartitioner()),
	}
	options := map[string]func(time.Duration) kgo.Opt{
		"RequestTimeoutOverhead": kgo.RequestTimeoutOverhead,
		"MetadataMaxAge":         kgo.MetadataMaxAge,
		"ProduceRequestTimeout":  func(d time.Duration) kgo.Opt { return kgo.ProduceRequestTimeout(d) },
	}
	for _, setting := range os.Args[5:] {
		name, value, _ := strings.Cut(setting, "=")
		duration, err := time.ParseDuration(value)
		check(err)
		common = append(common, options[name](duration))
	}
	open := func(more ...kgo.Opt) *kgo.Client {
		client, err := kgo.NewClient(append(more, common...)...)
		check(err)
		return client
	}
	go forever("write", func() error { return write(open()) })
	go forever("read", func() error {
		return read(open(kgo.ConsumeTopics(topic), kgo.ConsumerGroup(group), kgo.DisableAutoCommit()))
	})
	forever("transaction", func() error { return transact(open(kgo.TransactionalID(transactionalID))) })
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func forever(name string, work func() error) {
	for {
		fmt.Println("error", name, work())
		time.Sleep(pause)
	}
}

func send(client *kgo.Client) error {
	var records []*kgo.Record
	for partition := range int32(partitions) {
		records = append(records, &kgo.Record{Partition: partition, Value: []byte("x")})
	}
	return client.ProduceSync(ctx, records...).FirstErr()
}

func write(client *kgo.Client) error {
	defer client.Close()
	for {
		if err := send(client); err != nil {
			return err
		}
		fmt.Println("write")
		time.Sleep(pause)
	}
}

func read(client *kgo.Client) error {
	defer client.Close()
	for {
		for seen := map[int32]bool{}; len(seen) < partitions; {
			client.PollFetches(ctx).EachRecord(func(record *kgo.Record) { seen[record.Partition] = true })
		}
		if err := client.CommitUncommittedOffsets(ctx); err != nil {
			fmt.Println("error commit", err)
		} else {
			fmt.Println("read")
		}
	}
}

func transact(client *kgo.Client) error {
	defer client.Close()
	for {
		if err := client.BeginTransaction(); err != nil {
			return err
		}
		if err := send(client); err != nil {
			return err
		}
		if err := client.EndTransaction(ctx, kgo.TryCommit); err != nil {
			return err
		}
		fmt.Println("transaction")
		time.Sleep(pause)
	}
}
