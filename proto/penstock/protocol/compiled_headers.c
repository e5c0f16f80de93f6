/* Checks a batch and reads its header: as batch.parse and kafka_batch.check_kafka do in Python. Checks the
   records of a Kafka batch, as kafka_survey.survey_records does.

   It knows only intact batches as producers write them. For anything else, valid or not, it returns None, and the
   caller does the work in Python. So this file has no errors of its own. It keeps nothing between calls. */

#include "compiled_parts.h"

/* Tags of the fields of a RecordBatch: the number, and how the field is encoded. See record.proto. */
enum {
    CRC = 0x0d, COMPRESSION = 0x10, RECORD_COUNT = 0x18, BASE_TIMESTAMP = 0x20, MAX_TIMESTAMP = 0x28, PRODUCER_ID = 0x30,
    PRODUCER_EPOCH = 0x38, BASE_SEQUENCE = 0x40, TRANSACTIONAL = 0x48, RECORDS_SIZE = 0x58, RECORDS = 0x7a,
};
enum { NO_COMPRESSION = 1, LAST_COMPRESSION = 5, NO_PRODUCER = -1, CANONICAL_BYTES = 42 };
enum { KAFKA_MAGIC = 2, KAFKA_CRC_END = 5, KAFKA_HEADER_BYTES = 45, KAFKA_CODEC = 0x07, KAFKA_TRANSACTIONAL = 0x10 };

typedef struct {
    uint64_t compression, record_count, records_size, transactional;
    int64_t base_timestamp_ms, max_timestamp_ms, producer_id, producer_epoch, base_sequence;
} Header;

/* Read a numeric field with this tag. If the next field is another one, `*number` is left unchanged. */
static int read_field(Span *span, uint8_t tag, uint64_t *number)
{
    return !has_field(span, tag) || read_varint(span, number);
}

static int read_signed(Span *span, uint8_t tag, int64_t *number)
{
    uint64_t zigzag = 0;
    if (!read_field(span, tag, &zigzag))
        return 0;
    *number = (int64_t)(zigzag >> 1) ^ -(int64_t)(zigzag & 1);
    return 1;
}

static int read_stamp(Span *span, Header *header)
{
    uint64_t id, epoch, sequence;
    header->producer_id = header->producer_epoch = header->base_sequence = NO_PRODUCER;
    if (!has_field(span, PRODUCER_ID))
        return 1;
    if (!read_varint(span, &id) || !has_field(span, PRODUCER_EPOCH) || !read_varint(span, &epoch) ||
        !has_field(span, BASE_SEQUENCE) || !read_varint(span, &sequence))
        return 0;
    header->producer_id = (int64_t)id, header->producer_epoch = (int64_t)epoch, header->base_sequence = (int64_t)sequence;
    return header->producer_id != NO_PRODUCER && epoch <= INT16_MAX && sequence <= INT32_MAX;
}

static int read_batch(Span span, Header *header, uint32_t *crc, Span *records)
{
    if (!has_field(&span, CRC) || span.end - span.at < 4)
        return 0;
    *crc = span.at[0] | span.at[1] << 8 | span.at[2] << 16 | (uint32_t)span.at[3] << 24;
    span.at += 4;
    return read_field(&span, COMPRESSION, &header->compression) && read_field(&span, RECORD_COUNT, &header->record_count) &&
           read_signed(&span, BASE_TIMESTAMP, &header->base_timestamp_ms) &&
           read_signed(&span, MAX_TIMESTAMP, &header->max_timestamp_ms) && read_stamp(&span, header) &&
           read_field(&span, TRANSACTIONAL, &header->transactional) && read_field(&span, RECORDS_SIZE, &header->records_size) &&
           has_field(&span, RECORDS) && read_content(&span, records) && span.at == span.end;
}

static int is_usual(const Header *header)
{
    return header->compression >= NO_COMPRESSION && header->compression <= LAST_COMPRESSION && header->record_count >= 1 &&
           header->record_count <= INT32_MAX && header->records_size <= UINT32_MAX && header->transactional <= 1;
}

static PyObject *new_header(PyObject *type, const Header *header)
{
    PyObject *items[] = {
        PyLong_FromUnsignedLongLong(header->compression), PyLong_FromUnsignedLongLong(header->record_count),
        PyLong_FromUnsignedLongLong(header->records_size), PyLong_FromLongLong(header->base_timestamp_ms),
        PyLong_FromLongLong(header->max_timestamp_ms), PyLong_FromLongLong(header->producer_id),
        PyLong_FromLongLong(header->producer_epoch), PyLong_FromLongLong(header->base_sequence),
        PyBool_FromLong((long)header->transactional), Py_NewRef(Py_False),
    };
    return new_tuple(type, items, sizeof items / sizeof *items);
}

/* The arguments of both functions: the payload, the type of a header, and the function for CRCs. */
static int take_arguments(PyObject *const *arguments, Py_ssize_t count, Span *payload)
{
    if (count != 3 || !is_tuple_type(arguments[1])) {
        PyErr_SetString(PyExc_TypeError, "takes a payload, a type of tuples and a function");
        return 0;
    }
    return span_of(arguments[0], payload);
}

static PyObject *checked_header(PyObject *module, PyObject *const *arguments, Py_ssize_t count)
{
    (void)module;
    Span payload, records;
    Header header = {0};
    uint32_t stated, crc = 0;
    if (!take_arguments(arguments, count, &payload) || !read_batch(payload, &header, &stated, &records) || !is_usual(&header))
        return declined();
    uint8_t canonical[CANONICAL_BYTES], *at = put_number(canonical, header.compression, 1);
    at = put_number(put_number(at, header.record_count, 4), header.records_size, 4);
    at = put_number(put_number(at, header.base_timestamp_ms, 8), header.max_timestamp_ms, 8);
    at = put_number(put_number(put_number(at, header.producer_id, 8), header.producer_epoch, 4), header.base_sequence, 4);
    put_number(at, header.transactional, 1);
    if (!extend_crc(arguments[2], &crc, canonical, CANONICAL_BYTES) ||
        !extend_crc(arguments[2], &crc, records.at, records.end - records.at) || crc != stated)
        return declined();
    return new_header(arguments[1], &header);
}

/* Read a signed big-endian number. */
static int64_t take_number(const uint8_t **at, int bytes)
{
    uint64_t number = **at & 0x80 ? UINT64_MAX : 0;
    while (bytes--)
        number = number << 8 | *(*at)++;
    return (int64_t)number;
}

static PyObject *checked_kafka_header(PyObject *module, PyObject *const *arguments, Py_ssize_t count)
{
    (void)module;
    Span payload;
    if (!take_arguments(arguments, count, &payload) || payload.end - payload.at < KAFKA_HEADER_BYTES || *payload.at != KAFKA_MAGIC)
        return declined();
    Header header = {0};
    const uint8_t *at = payload.at + 1;
    uint32_t stated = (uint32_t)take_number(&at, 4), crc = 0;
    int64_t attributes = take_number(&at, 2), last_offset_delta = take_number(&at, 4);
    header.compression = (attributes & KAFKA_CODEC) + NO_COMPRESSION;
    header.transactional = (attributes & KAFKA_TRANSACTIONAL) != 0;
    header.base_timestamp_ms = take_number(&at, 8);
    header.max_timestamp_ms = take_number(&at, 8);
    header.producer_id = take_number(&at, 8);
    header.producer_epoch = take_number(&at, 2);
    header.base_sequence = take_number(&at, 4);
    header.record_count = (uint64_t)take_number(&at, 4);
    int is_plain = header.producer_id == NO_PRODUCER && !header.transactional;
    if (is_plain)
        header.producer_epoch = header.base_sequence = NO_PRODUCER;
    if (attributes & ~(KAFKA_CODEC | KAFKA_TRANSACTIONAL) || !is_usual(&header) ||
        (int64_t)header.record_count != last_offset_delta + 1 ||
        (!is_plain && (header.producer_id < 0 || header.producer_epoch < 0 || header.base_sequence < 0)))
        return declined();
    at = payload.at + KAFKA_CRC_END;
    if (!extend_crc(arguments[2], &crc, at, payload.end - at) || crc != stated)
        return declined();
    return new_header(arguments[1], &header);
}

enum { NO_TIMESTAMP = -1, UNLOCKED_BYTES = 1 << 20 };

typedef struct {
    int64_t smallest_ms, largest_ms;
} Times;

/* Read a varint that is still in zigzag encoding. Most have one or two bytes. */
static inline int read_zigzag(Span *span, uint64_t *number)
{
    const uint8_t *at = span->at;
    if (span->end - at >= 2) {
        if (at[0] < 0x80) {
            *number = at[0], span->at += 1;
            return 1;
        }
        if (at[1] < 0x80) {
            *number = (at[0] & 0x7f) | (uint64_t)at[1] << 7, span->at += 2;
            return 1;
        }
    }
    return read_varint(span, number);
}

/* Skip a length and its content. The length -1 stands for an absent field. */
static inline int skip_content(Span *span, int may_be_absent)
{
    uint64_t size;
    if (!read_zigzag(span, &size))
        return 0;
    if (size & 1)
        return may_be_absent;
    if (size >> 1 > (uint64_t)(span->end - span->at))
        return 0;
    span->at += size >> 1;
    return 1;
}

/* Check what follows the length of a record, and get its timestamp. */
static inline int read_kafka_record(Span record, uint64_t number, int64_t base_ms, int64_t *time_ms)
{
    uint64_t stamp, offset, headers;
    record.at++; /* the attributes */
    if (!read_zigzag(&record, &stamp) || !read_zigzag(&record, &offset) || offset != 2 * number ||
        !skip_content(&record, 1) || !skip_content(&record, 1) || !read_zigzag(&record, &headers) || headers & 1)
        return 0;
    for (; headers; headers -= 2)
        if (!skip_content(&record, 0) || !skip_content(&record, 1))
            return 0;
    int64_t delta = (int64_t)(stamp >> 1) ^ -(int64_t)(stamp & 1);
    if (delta > 0 ? base_ms > INT64_MAX - delta : base_ms < INT64_MIN - delta)
        return 0;
    *time_ms = base_ms + delta;
    return record.at == record.end;
}

static int read_kafka_records(Span span, uint64_t count, int64_t base_ms, Times *times)
{
    int64_t smallest_ms = INT64_MAX, largest_ms = INT64_MIN, time_ms;
    for (uint64_t number = 0; number < count; number++) {
        uint64_t size;
        if (!read_zigzag(&span, &size) || size & 1 || size == 0 || size >> 1 > (uint64_t)(span.end - span.at))
            return 0;
        Span record = {span.at, span.at + (size >> 1)};
        span.at = record.end;
        if (!read_kafka_record(record, number, base_ms, &time_ms))
            return 0;
        if (time_ms > largest_ms)
            largest_ms = time_ms;
        if (time_ms < smallest_ms && time_ms != NO_TIMESTAMP)
            smallest_ms = time_ms;
    }
    times->smallest_ms = smallest_ms > largest_ms ? NO_TIMESTAMP : smallest_ms;
    times->largest_ms = largest_ms;
    return count > 0 && span.at == span.end;
}

static PyObject *kafka_times(PyObject *module, PyObject *const *arguments, Py_ssize_t given)
{
    (void)module;
    Span span;
    Times times;
    int64_t start, count, base_ms;
    if (given != 4) {
        PyErr_SetString(PyExc_TypeError, "takes bytes, a position, a count and a timestamp");
        return NULL;
    }
    if (!span_of(arguments[0], &span) || !number_of(arguments[1], &start) || !number_of(arguments[2], &count) ||
        !number_of(arguments[3], &base_ms) || start < 0 || start > span.end - span.at || count < 0)
        return declined();
    span.at += start;
    /* A thread that reads much must not hold up the event loop. The caller keeps the bytes, which cannot change. */
    PyThreadState *state = span.end - span.at > UNLOCKED_BYTES ? PyEval_SaveThread() : NULL;
    int is_usual = read_kafka_records(span, (uint64_t)count, base_ms, &times);
    if (state != NULL)
        PyEval_RestoreThread(state);
    if (!is_usual)
        return declined();
    PyObject *items[] = {PyLong_FromLongLong(times.smallest_ms), PyLong_FromLongLong(times.largest_ms)};
    return new_tuple((PyObject *)&PyTuple_Type, items, 2);
}

static PyMethodDef functions[] = {
    {"checked_header", (PyCFunction)(void (*)(void))checked_header, METH_FASTCALL, "See compiled.py."},
    {"checked_kafka_header", (PyCFunction)(void (*)(void))checked_kafka_header, METH_FASTCALL, "See compiled.py."},
    {"kafka_times", (PyCFunction)(void (*)(void))kafka_times, METH_FASTCALL, "See compiled.py."},
    {NULL, NULL, 0, NULL},
};

static PyModuleDef_Slot slots[] = {{0, NULL}};

static struct PyModuleDef definition = {
    PyModuleDef_HEAD_INIT, "compiled_headers", "See compiled.py.", 0, functions, slots, NULL, NULL, NULL,
};

PyMODINIT_FUNC PyInit_compiled_headers(void)
{
    return PyModuleDef_Init(&definition);
}
