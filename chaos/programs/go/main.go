// franz-go as a program of the chaos suite. penstock.chaos.programs describes its input and its output.
package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const (
	pollTime    = 250 * time.Millisecond
	callTime    = 5 * time.Second
	clockStable = 1 // CLOCK_MONOTONIC
)

type line = map[string]any

type plan struct {
	Job              string            `json:"job"`
	Bootstrap        string            `json:"bootstrap"`
	ClockZero        float64           `json:"clock_zero"`
	Group            string            `json:"group"`
	Topics           []string          `json:"topics"`
	Commits          string            `json:"commits"`
	InstanceID       *string           `json:"instance_id"`
	SessionTimeoutMs int               `json:"session_timeout_ms"`
	PaceS            float64           `json:"pace_s"`
	MostRecords      int               `json:"most_records"`
	MovesTo          string            `json:"moves_to"`
	TransactionalID  string            `json:"transactional_id"`
	Kafka            map[string]string `json:"kafka"`
}

type order struct {
	Order     string
	Seconds   float64
	Value     int64
	Topic     string
	Partition int32
}

var (
	asked   plan
	begun   = time.Now()
	offset  float64 // of the history's clock when this process began
	leaving = make(chan struct{})
	pace    atomic.Int64
	stalls  = make(chan time.Duration, 1000)
	records = make(chan order, 10_000)
	voice   sync.Mutex
)

func main() {
	if err := json.Unmarshal([]byte(os.Args[len(os.Args)-1]), &asked); err != nil {
		panic(err)
	}
	var now syscall.Timespec
	syscall.RawSyscall(syscall.SYS_CLOCK_GETTIME, clockStable, uintptr(unsafe.Pointer(&now)), 0)
	offset = float64(now.Sec) + float64(now.Nsec)/1e9 - time.Since(begun).Seconds() - asked.ClockZero
	pace.Store(int64(asked.PaceS * 1e9))
	go obey()
	var err error
	if asked.Job == "send" {
		err = send()
	} else {
		err = newMember().run()
	}
	if err != nil {
		say(told(err, line{"fatal": true}))
	}
}

func obey() {
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		var given order
		if json.Unmarshal(lines.Bytes(), &given) != nil {
			break
		}
		switch given.Order {
		case "send":
			records <- given
		case "leave":
			select {
			case <-leaving:
			default:
				close(leaving)
				close(records)
			}
		case "hurry":
			pace.Store(0)
		default:
			stalls <- time.Duration(given.Seconds * 1e9)
		}
	}
	os.Exit(1) // the runner has ended
}

func isLeaving() bool {
	select {
	case <-leaving:
		return true
	default:
		return false
	}
}

// Takes as long as an application would to handle records.
func handle() {
	time.Sleep(time.Duration(pace.Load()))
	for {
		select {
		case stall := <-stalls:
			time.Sleep(stall)
		default:
			return
		}
	}
}

func now() float64 { return offset + time.Since(begun).Seconds() }

func say(what line) {
	text, err := json.Marshal(what)
	if err != nil {
		panic(err)
	}
	voice.Lock()
	defer voice.Unlock()
	if _, err = os.Stdout.Write(append(text, '\n')); err != nil {
		os.Exit(1)
	}
}

func told(err error, what line) line {
	what["error"], what["message"] = fmt.Sprintf("%T", err), err.Error()
	var known *kerr.Error
	if errors.As(err, &known) {
		what["error"] = known.Message
	}
	return what
}

func number(value []byte) int64 {
	digits, _, _ := bytes.Cut(value, []byte(" "))
	if found, err := strconv.ParseInt(string(digits), 10, 64); err == nil {
		return found
	}
	return -1
}

func common(more ...kgo.Opt) []kgo.Opt {
	return append([]kgo.Opt{
		kgo.SeedBrokers(strings.Split(asked.Bootstrap, ",")...), kgo.ClientID(name()),
	}, more...)
}

func name() string { return fmt.Sprintf("chaos-%d", os.Getpid()) }

// Sends what it is told to.
func send() error {
	client, err := kgo.NewClient(common(
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.RecordDeliveryTimeout(time.Minute), kgo.ProducerLinger(5*time.Millisecond),
	)...)
	if err != nil {
		return err
	}
	say(line{"ready": true})
	for one := range records {
		record := &kgo.Record{Topic: one.Topic, Partition: one.Partition, Value: []byte(strconv.FormatInt(one.Value, 10))}
		client.Produce(context.Background(), record, func(record *kgo.Record, err error) {
			if err != nil {
				say(told(err, line{"sent": one.Value}))
			} else {
				say(line{"sent": one.Value, "offset": record.Offset})
			}
		})
	}
	err = client.Flush(context.Background())
	client.Close()
	return err
}

// The client has given up on a transaction. As its documentation advises, the program ends, and a new one replaces
// it.
var errGaveUp = errors.New("the client has given up on a transaction")

type topicPartition struct {
	topic     string
	partition int32
}

// A member of a group. It commits by calls, or copies its records in transactions.
type member struct {
	client    *kgo.Client
	session   *kgo.GroupTransactSession // nil: it commits by calls
	lock      sync.Mutex                // callbacks come from other goroutines
	positions map[topicPartition]int64
	committed map[topicPartition]int64
	began     float64
	unasked   bool
	commits   int
}

func newMember() *member {
	return &member{positions: map[topicPartition]int64{}, committed: map[topicPartition]int64{}, began: now()}
}

func (m *member) run() error {
	joined := line{
		"f": "group_joined", "began": now(), "group": asked.Group, "topics": asked.Topics, "instance": asked.InstanceID,
		"commits": asked.Commits,
	}
	moves := asked.Commits == "transactions"
	if moves {
		joined["moves_to"] = asked.MovesTo
	}
	say(joined)
	options := common(
		kgo.ConsumerGroup(asked.Group), kgo.ConsumeTopics(asked.Topics...), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.DisableAutoCommit(), kgo.HeartbeatInterval(500*time.Millisecond),
		kgo.SessionTimeout(time.Duration(asked.SessionTimeoutMs)*time.Millisecond), kgo.OnPartitionsAssigned(m.assigned),
		kgo.OnPartitionsRevoked(m.revoked), kgo.OnPartitionsLost(m.lost), kgo.Rack(asked.Kafka["client.rack"]),
	)
	if asked.Kafka["partition.assignment.strategy"] == "range" {
		options = append(options, kgo.Balancers(kgo.RangeBalancer()))
	}
	if asked.InstanceID != nil {
		options = append(options, kgo.InstanceID(*asked.InstanceID))
	}
	var err error
	if moves {
		options = append(options, kgo.TransactionalID(asked.TransactionalID), kgo.DefaultProduceTopic(asked.MovesTo),
			kgo.TransactionTimeout(time.Minute), kgo.RequireStableFetchOffsets())
		if m.session, err = kgo.NewGroupTransactSession(options...); err == nil {
			m.client = m.session.Client()
			err = m.move()
			m.session.Close()
		}
	} else {
		options = append(options, kgo.BlockRebalanceOnPoll())
		if m.client, err = kgo.NewClient(options...); err == nil {
			err = m.work()
			m.client.CloseAllowingRebalance()
		}
	}
	var proxied *kgo.ErrFirstReadEOF // a proxy took the connection to a node that is down: only here it is no refusal
	if errors.Is(err, errGaveUp) || errors.As(err, &proxied) {
		err = nil
	}
	if err == nil {
		say(line{"f": "group_left", "began": now(), "group": asked.Group})
	}
	return err
}

func (m *member) work() error {
	for !isLeaving() {
		fetches, err := m.poll(m.client.PollRecords)
		if err != nil {
			return err
		}
		if fetches.NumRecords() > 0 {
			handle()
		}
		m.lock.Lock()
		m.commit(m.inHand(nil)) // also what an earlier commit has left
		m.lock.Unlock()
		m.client.AllowRebalance()
	}
	return nil
}

func (m *member) poll(from func(context.Context, int) kgo.Fetches) (kgo.Fetches, error) {
	m.lock.Lock()
	m.began = now()
	began := m.began
	m.lock.Unlock()
	timeout, cancel := context.WithTimeout(context.Background(), pollTime)
	defer cancel()
	fetches := from(timeout, asked.MostRecords)
	for _, failed := range fetches.Errors() {
		var session *kgo.ErrGroupSession // the client joins again by itself
		if !errors.Is(failed.Err, context.DeadlineExceeded) && !errors.As(failed.Err, &session) {
			return nil, failed.Err
		}
	}
	m.lock.Lock()
	defer m.lock.Unlock()
	reads := []line{}
	fetches.EachPartition(func(read kgo.FetchTopicPartition) {
		if len(read.Records) == 0 {
			return
		}
		rows := [][]int64{}
		for _, record := range read.Records {
			rows = append(rows, []int64{record.Offset, number(record.Value), int64(record.LeaderEpoch)})
		}
		at, after := topicPartition{read.Topic, read.Partition}, read.Records[len(read.Records)-1].Offset+1
		first, known := m.positions[at]
		if !known {
			first = read.Records[0].Offset
		}
		m.positions[at] = after
		reads = append(reads, line{"topic": at.topic, "partition": at.partition, "from": first, "to": after, "records": rows})
	})
	if len(reads) > 0 || m.unasked {
		say(line{"f": "poll", "began": began, "group": asked.Group, "isolation": "read_committed", "reads": reads})
	}
	m.unasked = len(reads) > 0
	return fetches, nil
}

// inHand returns the offsets that are read and not committed, of these partitions, or of all if `of` is nil.
func (m *member) inHand(of map[string][]int32) map[topicPartition]int64 {
	offsets := map[topicPartition]int64{}
	for at, position := range m.positions {
		committed, known := m.committed[at]
		if (!known || committed != position) && (of == nil || contains(of, at)) {
			offsets[at] = position
		}
	}
	return offsets
}

func contains(partitions map[string][]int32, at topicPartition) bool {
	for _, partition := range partitions[at.topic] {
		if partition == at.partition {
			return true
		}
	}
	return false
}

func (m *member) beginCommit(offsets map[topicPartition]int64) int {
	rows := [][]any{}
	for at, offset := range offsets {
		rows = append(rows, []any{at.topic, at.partition, offset})
	}
	m.commits++
	say(line{"commit": m.commits, "fields": line{"at": now(), "group": asked.Group, "offsets": rows}})
	return m.commits
}

func (m *member) endCommit(number int, offsets map[topicPartition]int64) {
	say(line{"commit": number, "end": "ok"})
	for at, offset := range offsets {
		m.committed[at] = offset
	}
}

func (m *member) commit(offsets map[topicPartition]int64) {
	if len(offsets) == 0 {
		return
	}
	number := m.beginCommit(offsets)
	given := map[string]map[int32]kgo.EpochOffset{}
	for at, offset := range offsets {
		if given[at.topic] == nil {
			given[at.topic] = map[int32]kgo.EpochOffset{}
		}
		given[at.topic][at.partition] = kgo.EpochOffset{Epoch: -1, Offset: offset}
	}
	var failed error
	timeout, cancel := context.WithTimeout(context.Background(), callTime)
	defer cancel()
	m.client.CommitOffsetsSync(timeout, given, func(_ *kgo.Client, _ *kmsg.OffsetCommitRequest, answer *kmsg.OffsetCommitResponse, err error) {
		failed = err
		if err != nil {
			return
		}
		for _, topic := range answer.Topics {
			for _, partition := range topic.Partitions {
				if err := kerr.ErrorForCode(partition.ErrorCode); err != nil {
					failed = err
				}
			}
		}
	})
	if failed != nil {
		say(told(failed, line{"commit": number, "end": "info"}))
		return
	}
	m.endCommit(number, offsets)
}

// Copies the records of each poll to another topic, in a transaction with their offsets.
func (m *member) move() error {
	for !isLeaving() {
		fetches, err := m.poll(m.session.PollRecords)
		if err != nil {
			return err
		}
		if fetches.NumRecords() == 0 {
			continue
		}
		m.lock.Lock()
		offsets := m.inHand(nil)
		number := m.beginCommit(offsets)
		m.lock.Unlock()
		if err = m.session.Begin(); err != nil {
			return err
		}
		sent := kgo.AbortingFirstErrPromise(m.client)
		fetches.EachRecord(func(record *kgo.Record) {
			m.session.Produce(context.Background(), &kgo.Record{Value: record.Value}, sent.Promise())
		})
		handle()
		committed, err := m.session.End(context.Background(), kgo.TransactionEndTry(sent.Err() == nil))
		m.lock.Lock()
		if err != nil {
			say(told(err, line{"commit": number, "end": "info"}))
			m.lock.Unlock()
			if errors.Is(err, kerr.ProducerFenced) || errors.Is(err, kerr.InvalidProducerEpoch) {
				return err
			}
			return errGaveUp
		}
		if committed {
			m.endCommit(number, offsets)
		} else { // the session goes back to what is committed
			say(line{"commit": number, "end": "fail", "error": "aborted", "message": "there was a rebalance, or a record failed"})
			m.goBack(fetches)
		}
		m.lock.Unlock()
	}
	return nil
}

func (m *member) goBack(fetches kgo.Fetches) {
	fetches.EachPartition(func(read kgo.FetchTopicPartition) {
		at := topicPartition{read.Topic, read.Partition}
		if _, has := m.positions[at]; !has || len(read.Records) == 0 {
			return
		}
		start := read.Records[0].Offset
		m.positions[at] = start
		say(line{"f": "assign", "began": now(), "topic": at.topic, "partition": at.partition, "position": start})
	})
}

// Rebalances

func (m *member) assigned(_ context.Context, _ *kgo.Client, partitions map[string][]int32) {
	time := int64(now()*1000) + 1
	rows := [][]any{}
	for topic, indexes := range partitions {
		for _, index := range indexes {
			rows = append(rows, []any{topic, index, time, nil})
		}
	}
	if len(rows) > 0 {
		say(line{"f": "group_assigned", "began": now(), "group": asked.Group, "member": name(), "generation": time, "partitions": rows})
	}
}

func (m *member) revoked(_ context.Context, client *kgo.Client, partitions map[string][]int32) {
	m.lock.Lock()
	defer m.lock.Unlock()
	if m.session == nil && asked.Commits != "transactions" {
		m.commit(m.inHand(partitions))
	}
	m.gone("group_released", partitions)
}

func (m *member) lost(_ context.Context, _ *kgo.Client, partitions map[string][]int32) {
	m.lock.Lock()
	defer m.lock.Unlock()
	m.gone("group_lost", partitions)
}

func (m *member) gone(how string, partitions map[string][]int32) {
	rows := [][]any{}
	for topic, indexes := range partitions {
		for _, index := range indexes {
			delete(m.positions, topicPartition{topic, index})
			delete(m.committed, topicPartition{topic, index})
			rows = append(rows, []any{topic, index})
		}
	}
	if len(rows) > 0 {
		say(line{"f": how, "began": m.began, "group": asked.Group, "partitions": rows})
	}
}
