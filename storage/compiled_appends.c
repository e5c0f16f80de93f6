/* Prepares a usual append: as changes.check_append and changes.append_batches do in Python.

   An append is usual if its batches continue the log in its last epoch, have a record for each offset, neither begin
   nor end a transaction, and have no producer or one whose state is in memory, in the same epoch. For anything else,
   valid or not, `prepare_append` returns None, and the caller does the work in Python. So this file refuses nothing. It
   writes nothing to the store, changes none of its arguments, and keeps nothing between calls. Rows are defined in
   layout.py. */

#include "compiled_parts.h"

/* The indexes of fields in the named tuples. */
enum { ROW_KEY, DATA, STATE, END_POSITION, OPEN = 6, ROW_FIELDS };
enum { LOG_END = 1, LAST_EPOCH = 3, ACTED_EPOCH, SIZE_BYTES, RECORDS = 7, STATE_FIELDS = 10 };
enum { BASE_OFFSET, LAST_OFFSET, LEADER_EPOCH, APPEND_TIME, HEADER, PAYLOAD, TIMESTAMP_TYPE, BATCH_FIELDS };
enum {
    COMPRESSION, RECORD_COUNT, RECORDS_SIZE, BASE_TIMESTAMP, MAX_TIMESTAMP, PRODUCER_ID, PRODUCER_EPOCH, BASE_SEQUENCE,
    TRANSACTIONAL, CONTROL, HEADER_FIELDS,
};
enum { KNOWN_EPOCH, KNOWN_BATCHES, KNOWN_TIME, KNOWN_FIELDS };
enum { REMEMBERED_FIELDS = 4 };
/* The indexes in the argument `tools`. */
enum { ROW_TYPE, STATE_TYPE, KNOWN_TYPE, REMEMBERED_TYPE, EXTEND, TOOLS };

enum { NO_PRODUCER = -1, NO_TIME = -1, REMEMBERED_BATCHES = 5, UNDO_TIME = 1, UNDO_DROPPED = 2 };
enum { KEY_BYTES = 12, CRC_BYTES = 4, HEAD_BYTES = 89, MOST_UNDO_BYTES = 33 };
#define FAR ((int64_t)1 << 62) /* no sum in this file overflows for values below this */

typedef struct {
    PyObject *tools, *changed, *cache, *data_id, *open;
    int64_t data, epoch, end, position, records;
    PyObject *batch_rows, *producers; /* the results */
} Append;

typedef struct {
    PyObject *given;
    int64_t of[BATCH_FIELDS], header[HEADER_FIELDS];
    Span payload;
    uint8_t undo[MOST_UNDO_BYTES];
    int undo_bytes;
} Batch;

/* A function that returns 0 or NULL without an exception has declined: Python must do the work. */

static int number_at(PyObject *tuple, int slot, int64_t lowest, int64_t highest, int64_t *number)
{
    return number_of(PyTuple_GetItem(tuple, slot), number) && *number >= lowest && *number <= highest;
}

/* Whether the batch's producer has an open transaction, so that transactions.follow would change nothing. */
static int is_open(const Append *append, PyObject *header)
{
    return PyDict_Check(append->open) && PyDict_Contains(append->open, PyTuple_GetItem(header, PRODUCER_ID)) > 0;
}

static int take_batch(const Append *append, PyObject *given, Batch *batch)
{
    int64_t *of = batch->of, *header = batch->header;
    if (!is_tuple(given, BATCH_FIELDS))
        return 0;
    PyObject *fields = PyTuple_GetItem(given, HEADER);
    batch->given = given, batch->undo_bytes = 0;
    return number_at(given, BASE_OFFSET, append->end, append->end, &of[BASE_OFFSET]) &&
           number_at(given, LAST_OFFSET, append->end, FAR, &of[LAST_OFFSET]) &&
           number_at(given, LEADER_EPOCH, append->epoch, append->epoch, &of[LEADER_EPOCH]) &&
           number_at(given, APPEND_TIME, INT64_MIN, INT64_MAX, &of[APPEND_TIME]) &&
           number_at(given, TIMESTAMP_TYPE, 0, UINT8_MAX, &of[TIMESTAMP_TYPE]) &&
           span_of(PyTuple_GetItem(given, PAYLOAD), &batch->payload) && batch->payload.end - batch->payload.at < INT32_MAX / 2 &&
           is_tuple(fields, HEADER_FIELDS) && number_at(fields, COMPRESSION, 0, UINT8_MAX, &header[COMPRESSION]) &&
           number_at(fields, RECORD_COUNT, 1, INT32_MAX, &header[RECORD_COUNT]) &&
           header[RECORD_COUNT] == of[LAST_OFFSET] + 1 - of[BASE_OFFSET] &&
           number_at(fields, RECORDS_SIZE, 0, UINT32_MAX, &header[RECORDS_SIZE]) &&
           number_at(fields, BASE_TIMESTAMP, INT64_MIN, INT64_MAX, &header[BASE_TIMESTAMP]) &&
           number_at(fields, MAX_TIMESTAMP, INT64_MIN, INT64_MAX, &header[MAX_TIMESTAMP]) &&
           number_at(fields, PRODUCER_ID, NO_PRODUCER, INT64_MAX, &header[PRODUCER_ID]) &&
           number_at(fields, PRODUCER_EPOCH, INT32_MIN, INT32_MAX, &header[PRODUCER_EPOCH]) &&
           number_at(fields, BASE_SEQUENCE, INT32_MIN, INT32_MAX, &header[BASE_SEQUENCE]) &&
           number_at(fields, TRANSACTIONAL, 0, 1, &header[TRANSACTIONAL]) &&
           number_at(fields, CONTROL, 0, 0, &header[CONTROL]) && (!header[TRANSACTIONAL] || is_open(append, fields));
}

static PyObject *item_of(PyObject *tuple, Py_ssize_t slot)
{
    return Py_NewRef(PyTuple_GetItem(tuple, slot));
}

/* As layout.pack_undo. */
static int put_undo(Batch *batch, PyObject *known, PyObject *remembered)
{
    int64_t time_ms, number;
    int is_full = PyTuple_Size(remembered) == REMEMBERED_BATCHES;
    PyObject *oldest = PyTuple_GetItem(remembered, 0);
    if (!number_at(known, KNOWN_TIME, INT64_MIN, INT64_MAX, &time_ms) || !is_tuple(oldest, REMEMBERED_FIELDS))
        return 0;
    uint8_t *at = put_number(put_number(batch->undo, is_full ? UNDO_DROPPED : UNDO_TIME, 1), time_ms, 8);
    for (int slot = 0; is_full && slot < REMEMBERED_FIELDS; slot++) {
        int is_sequence = slot < 2;
        if (!number_at(oldest, slot, 0, is_sequence ? INT32_MAX : INT64_MAX, &number))
            return 0;
        at = put_number(at, number, is_sequence ? 4 : 8);
    }
    batch->undo_bytes = (int)(at - batch->undo);
    return 1;
}

/* As producers.advance. */
static PyObject *advanced(const Append *append, Batch *batch, PyObject *known)
{
    int64_t epoch = batch->header[PRODUCER_EPOCH];
    if (!is_tuple(known, KNOWN_FIELDS) || !number_at(known, KNOWN_EPOCH, epoch, epoch, &epoch))
        return NULL;
    PyObject *before = PyTuple_GetItem(known, KNOWN_BATCHES), *after[REMEMBERED_BATCHES];
    Py_ssize_t count = PyTuple_Check(before) ? PyTuple_Size(before) : 0, kept = 0;
    if (count < 1 || count > REMEMBERED_BATCHES || !put_undo(batch, known, before))
        return NULL;
    for (Py_ssize_t slot = count == REMEMBERED_BATCHES; slot < count; slot++)
        after[kept++] = item_of(before, slot);
    PyObject *newest[] = {
        item_of(PyTuple_GetItem(batch->given, HEADER), BASE_SEQUENCE),
        PyLong_FromLongLong((batch->header[BASE_SEQUENCE] + batch->header[RECORD_COUNT] - 1) & INT32_MAX),
        item_of(batch->given, BASE_OFFSET), item_of(batch->given, LAST_OFFSET),
    };
    after[kept++] = new_tuple(PyTuple_GetItem(append->tools, REMEMBERED_TYPE), newest, REMEMBERED_FIELDS);
    PyObject *fields[] = {
        item_of(known, KNOWN_EPOCH), new_tuple((PyObject *)&PyTuple_Type, after, kept), item_of(batch->given, APPEND_TIME),
    };
    return new_tuple(PyTuple_GetItem(append->tools, KNOWN_TYPE), fields, KNOWN_FIELDS);
}

static int advance_producer(Append *append, Batch *batch)
{
    PyObject *identity = PyTuple_Pack(2, append->data_id, PyTuple_GetItem(PyTuple_GetItem(batch->given, HEADER), PRODUCER_ID));
    PyObject *newest_first[] = {append->producers, append->changed, append->cache}, *known = NULL;
    for (int slot = 0; slot < 3 && identity != NULL && known == NULL && !PyErr_Occurred(); slot++)
        known = Py_XNewRef(PyDict_GetItemWithError(newest_first[slot], identity));
    PyObject *state = known == NULL ? NULL : advanced(append, batch, known);
    int is_set = state != NULL && PyDict_SetItem(append->producers, identity, state) == 0;
    Py_XDECREF(identity);
    Py_XDECREF(known);
    Py_XDECREF(state);
    return is_set;
}

/* As layout.seal. `keyed` holds the key, then the content that the CRC covers. With the payload, that makes a
   layout.BatchRow. */
static int add_row(const Append *append, PyObject *rows, Span keyed, int key_bytes, PyObject *payload)
{
    uint32_t crc = 0;
    Py_ssize_t sealed = keyed.end - keyed.at - key_bytes;
    if (!extend_crc(PyTuple_GetItem(append->tools, EXTEND), &crc, keyed.at, keyed.end - keyed.at))
        return 0;
    PyObject *items[] = {
        PyBytes_FromStringAndSize((const char *)keyed.at, key_bytes),
        PyBytes_FromStringAndSize(NULL, CRC_BYTES + sealed),
        Py_NewRef(payload),
    };
    if (items[1] != NULL) {
        uint8_t *at = put_number((uint8_t *)PyBytes_AsString(items[1]), crc, CRC_BYTES);
        memcpy(at, keyed.at + key_bytes, sealed);
    }
    PyObject *row = new_tuple((PyObject *)&PyTuple_Type, items, 3);
    int is_added = row != NULL && PyList_Append(rows, row) == 0;
    Py_XDECREF(row);
    return is_added;
}

/* As layout.pack_batch. */
static int add_batch_row(const Append *append, const Batch *batch)
{
    static const int HEADER_BYTES[HEADER_FIELDS] = {1, 4, 4, 8, 8, 8, 4, 4, 1, 1};
    const int64_t *of = batch->of;
    Py_ssize_t size = batch->payload.end - batch->payload.at;
    uint32_t crc = 0;
    if (!extend_crc(PyTuple_GetItem(append->tools, EXTEND), &crc, batch->payload.at, size))
        return 0;
    uint8_t keyed[KEY_BYTES + HEAD_BYTES + MOST_UNDO_BYTES];
    uint8_t *at = put_number(put_number(keyed, append->data, 4), of[BASE_OFFSET], 8);
    at = put_number(put_number(at, append->position, 8), crc, 4);
    at = put_number(put_number(at, of[LAST_OFFSET], 8), of[LEADER_EPOCH], 4);
    at = put_number(put_number(put_number(at, of[APPEND_TIME], 8), of[TIMESTAMP_TYPE], 1), (uint64_t)NO_TIME, 8);
    for (int slot = 0; slot < HEADER_FIELDS; slot++)
        at = put_number(at, batch->header[slot], HEADER_BYTES[slot]);
    at = put_number(put_number(at, size, 4), batch->undo_bytes, 1);
    memcpy(at, batch->undo, batch->undo_bytes);
    return add_row(append, append->batch_rows, (Span){keyed, at + batch->undo_bytes}, KEY_BYTES,
                   PyTuple_GetItem(batch->given, PAYLOAD));
}

static int add_batch(Append *append, PyObject *given)
{
    Batch batch;
    if (!take_batch(append, given, &batch) || (batch.header[PRODUCER_ID] != NO_PRODUCER && !advance_producer(append, &batch)) ||
        !add_batch_row(append, &batch))
        return 0;
    append->end = batch.of[LAST_OFFSET] + 1;
    append->records += batch.header[RECORD_COUNT];
    append->position += CRC_BYTES + HEAD_BYTES + (batch.payload.end - batch.payload.at);
    return 1;
}

static void replace(PyObject **items, int slot, PyObject *item)
{
    Py_DECREF(items[slot]);
    items[slot] = item;
}

static PyObject *new_row(const Append *append, PyObject *former, int64_t size_bytes)
{
    PyObject *row[ROW_FIELDS], *state[STATE_FIELDS];
    for (int slot = 0; slot < ROW_FIELDS; slot++)
        row[slot] = item_of(former, slot);
    for (int slot = 0; slot < STATE_FIELDS; slot++)
        state[slot] = item_of(row[STATE], slot);
    replace(state, LOG_END, PyLong_FromLongLong(append->end));
    replace(state, SIZE_BYTES, PyLong_FromLongLong(size_bytes));
    replace(state, RECORDS, PyLong_FromLongLong(append->records));
    replace(row, STATE, new_tuple(PyTuple_GetItem(append->tools, STATE_TYPE), state, STATE_FIELDS));
    replace(row, END_POSITION, PyLong_FromLongLong(append->position));
    return new_tuple(PyTuple_GetItem(append->tools, ROW_TYPE), row, ROW_FIELDS);
}

/* Read the log's row. The write's epoch must equal both the log's last epoch and its acted epoch. */
static int take_row(Append *append, PyObject *row, PyObject *leader_epoch, int64_t *size_bytes)
{
    if (!is_tuple(row, ROW_FIELDS) || !number_of(leader_epoch, &append->epoch) || append->epoch < 0 || append->epoch > INT32_MAX)
        return 0;
    PyObject *state = PyTuple_GetItem(row, STATE);
    int64_t epoch = append->epoch, same;
    append->data_id = PyTuple_GetItem(row, DATA), append->open = PyTuple_GetItem(row, OPEN);
    return is_tuple(state, STATE_FIELDS) && number_at(state, LAST_EPOCH, epoch, epoch, &same) &&
           number_at(state, ACTED_EPOCH, epoch, epoch, &same) && number_at(state, LOG_END, 0, FAR, &append->end) &&
           number_at(state, SIZE_BYTES, 0, FAR, size_bytes) && number_at(state, RECORDS, 0, FAR, &append->records) &&
           number_at(row, DATA, 0, UINT32_MAX, &append->data) && number_at(row, END_POSITION, 0, FAR, &append->position);
}

static int take_tools(Append *append, PyObject *tools)
{
    append->tools = tools;
    if (!is_tuple(tools, TOOLS))
        return 0;
    for (int slot = ROW_TYPE; slot <= REMEMBERED_TYPE; slot++)
        if (!is_tuple_type(PyTuple_GetItem(tools, slot)))
            return 0;
    return 1;
}

static PyObject *prepare_append(PyObject *module, PyObject *const *arguments, Py_ssize_t count)
{
    (void)module;
    Append append;
    int64_t size_bytes;
    if (count != 6 || !PyDict_Check(append.changed = arguments[3]) || !PyDict_Check(append.cache = arguments[4]) ||
        !take_tools(&append, arguments[5])) {
        PyErr_SetString(PyExc_TypeError, "takes a row, an epoch, batches, two dicts of producers, and the tools");
        return NULL;
    }
    PyObject *row = arguments[0], *batches = arguments[2];
    if (!PyTuple_Check(batches) || !take_row(&append, row, arguments[1], &size_bytes))
        return declined();
    PyObject *results[] = {NULL, append.batch_rows = PyList_New(0), append.producers = PyDict_New()};
    int64_t began = append.position;
    int is_usual = !PyErr_Occurred();
    for (Py_ssize_t slot = 0; is_usual && slot < PyTuple_Size(batches); slot++)
        is_usual = add_batch(&append, PyTuple_GetItem(batches, slot));
    if (is_usual)
        results[0] = new_row(&append, row, size_bytes + append.position - began);
    PyObject *prepared = new_tuple((PyObject *)&PyTuple_Type, results, 3);
    return prepared != NULL ? prepared : declined();
}

static PyMethodDef functions[] = {
    {"prepare_append", (PyCFunction)(void (*)(void))prepare_append, METH_FASTCALL, "See changes.py."},
    {NULL, NULL, 0, NULL},
};

static PyModuleDef_Slot slots[] = {{0, NULL}};

static struct PyModuleDef definition = {
    PyModuleDef_HEAD_INIT, "compiled_appends", "See changes.py.", 0, functions, slots, NULL, NULL, NULL,
};

PyMODINIT_FUNC PyInit_compiled_appends(void)
{
    return PyModuleDef_Init(&definition);
}
