/* Reads the records of a batch into tuples: as client/consumer/fetched.py does in Python.

   It reads the form that encoders write: the fields of a message in the order of their numbers, each at most once. For
   anything else, valid or not, `read_records` returns None, and the caller reads the batch in Python. So this file
   has no errors of its own except a lack of memory. It never reads outside `data`, and keeps nothing between calls. */

#include "compiled_parts.h"

/* Tags of the fields: the number, and how the field is encoded. See record.proto. */
enum { RECORDS = 0x0a };
enum { OFFSET_DELTA = 0x08, TIMESTAMP_DELTA = 0x10, KEY = 0x1a, VALUE = 0x22, HEADERS = 0x2a };
enum { HEADER_KEY = 0x0a, HEADER_VALUE = 0x12 };

/* The positions of the fields in a client's Record. */
enum { TOPIC, PARTITION, OFFSET, TIMESTAMP_MS, ITS_KEY, ITS_VALUE, ITS_HEADERS, LEADER_EPOCH, FIELDS };

typedef struct {
    uint64_t offset_delta;
    int64_t timestamp_delta;
    Span key, value, headers; /* `at` is NULL if the field is absent. `headers`: from the first one to the record's end */
} Fields;

typedef struct {
    PyObject *arguments; /* the arguments of tuple.__new__: one tuple, `fields` */
    PyObject *fields;    /* reused for each record */
    PyObject *no_headers;
    PyTypeObject *type;
    newfunc make;
    int64_t base_offset, base_timestamp_ms, timestamp_ms;
    int has_own_times;
} Maker;

static int read_fields(Span record, Fields *fields)
{
    uint64_t number;
    memset(fields, 0, sizeof *fields);
    if (has_field(&record, OFFSET_DELTA) && (!read_varint(&record, &fields->offset_delta) || fields->offset_delta > UINT32_MAX))
        return 0;
    if (has_field(&record, TIMESTAMP_DELTA)) {
        if (!read_varint(&record, &number))
            return 0;
        fields->timestamp_delta = (int64_t)(number >> 1) ^ -(int64_t)(number & 1); /* zigzag */
    }
    if (has_field(&record, KEY) && !read_content(&record, &fields->key))
        return 0;
    if (has_field(&record, VALUE) && !read_content(&record, &fields->value))
        return 0;
    if (record.at < record.end)
        fields->headers = record;
    return 1;
}

/* Return bytes, or None if the field is absent. */
static PyObject *object_of(Span content)
{
    if (content.at == NULL)
        return Py_NewRef(Py_None);
    return PyBytes_FromStringAndSize((const char *)content.at, content.end - content.at);
}

/* Return (key, value), or NULL if memory is short or the header is not in the usual form. */
static PyObject *header_of(Span header)
{
    Span key = {header.at, header.at}, value = {NULL, NULL};
    if ((has_field(&header, HEADER_KEY) && !read_content(&header, &key)) ||
        (has_field(&header, HEADER_VALUE) && !read_content(&header, &value)) || header.at < header.end)
        return NULL;
    PyObject *name = PyUnicode_DecodeUTF8((const char *)key.at, key.end - key.at, "strict");
    PyObject *content = name == NULL ? NULL : object_of(value);
    PyObject *pair = content == NULL ? NULL : PyTuple_Pack(2, name, content);
    Py_XDECREF(name);
    Py_XDECREF(content);
    return pair;
}

/* Return the list of a record's headers, or NULL as above. */
static PyObject *headers_of(Span headers)
{
    PyObject *list = PyList_New(0);
    while (list != NULL && headers.at < headers.end) {
        Span header;
        PyObject *pair = has_field(&headers, HEADERS) && read_content(&headers, &header) ? header_of(header) : NULL;
        if (pair == NULL || PyList_Append(list, pair) < 0)
            Py_CLEAR(list);
        Py_XDECREF(pair);
    }
    return list;
}

/* Set a field of the next record. Takes over the reference, which may be NULL after a failure. */
static int set_field(Maker *maker, int index, PyObject *content)
{
    return content != NULL && PyTuple_SetItem(maker->fields, index, content) == 0;
}

/* Set the record's timestamp. A new int object is made only if it differs from the previous record's. */
static int set_time(Maker *maker, int64_t delta)
{
    int64_t base = maker->base_timestamp_ms;
    if (!maker->has_own_times)
        return 1;
    if (delta > 0 ? base > INT64_MAX - delta : base < INT64_MIN - delta)
        return 0;
    if (base + delta == maker->timestamp_ms)
        return 1;
    maker->timestamp_ms = base + delta;
    return set_field(maker, TIMESTAMP_MS, PyLong_FromLongLong(base + delta));
}

/* Return the record, or NULL as above. */
static PyObject *make_record(Maker *maker, const Fields *fields)
{
    int has_headers = fields->headers.at != NULL;
    if (!set_time(maker, fields->timestamp_delta) ||
        !set_field(maker, OFFSET, PyLong_FromLongLong(maker->base_offset + (int64_t)fields->offset_delta)) ||
        !set_field(maker, ITS_KEY, object_of(fields->key)) || !set_field(maker, ITS_VALUE, object_of(fields->value)) ||
        !set_field(maker, ITS_HEADERS, has_headers ? headers_of(fields->headers) : Py_NewRef(maker->no_headers)))
        return NULL;
    PyObject *record = maker->make(maker->type, maker->arguments, NULL);
    /* Without headers, a record holds only bytes, numbers and a string, and cannot be part of a cycle: the garbage
       collector need not visit it. Python does the same for plain tuples. */
    if (record != NULL && !has_headers)
        PyObject_GC_UnTrack(record);
    return record;
}

/* Return the list of `count` records, or NULL as above. */
static PyObject *make_records(Maker *maker, Span data, Py_ssize_t count)
{
    PyObject *records = PyList_New(count);
    for (Py_ssize_t number = 0; records != NULL && number < count; number++) {
        Span content;
        Fields fields;
        PyObject *record = NULL;
        if (has_field(&data, RECORDS) && read_content(&data, &content) && read_fields(content, &fields))
            record = make_record(maker, &fields);
        if (record == NULL || PyList_SetItem(records, number, record) < 0)
            Py_CLEAR(records);
    }
    if (records != NULL && data.at < data.end)
        Py_CLEAR(records);
    return records;
}

/* Return a tuple that holds the only reference to a copy of `like`, so that the copy may be set again for each record. */
static PyObject *arguments_like(PyObject *like)
{
    PyObject *fields = PyTuple_New(FIELDS), *arguments = fields == NULL ? NULL : PyTuple_New(1);
    if (arguments == NULL) {
        Py_XDECREF(fields);
        return NULL;
    }
    for (int index = 0; index < FIELDS; index++)
        PyTuple_SetItem(fields, index, Py_NewRef(PyTuple_GetItem(like, index)));
    PyTuple_SetItem(arguments, 0, fields);
    return arguments;
}

static PyObject *read_records(PyObject *Py_UNUSED(module), PyObject *arguments)
{
    Span all;
    Py_ssize_t count;
    PyObject *data, *like;
    int has_own_times;
    if (!PyArg_ParseTuple(arguments, "SnO!p:read_records", &data, &count, &PyTuple_Type, &like, &has_own_times) ||
        !span_of(data, &all))
        return NULL;
    if (PyTuple_Size(like) != FIELDS)
        return PyErr_Format(PyExc_ValueError, "a record has %d fields, not %zd", FIELDS, PyTuple_Size(like));
    int64_t base_offset = PyLong_AsLongLong(PyTuple_GetItem(like, OFFSET));
    int64_t time_ms = PyErr_Occurred() ? 0 : PyLong_AsLongLong(PyTuple_GetItem(like, TIMESTAMP_MS));
    if (PyErr_Occurred())
        return NULL;
    if (count < 0 || count > (all.end - all.at) / 2 || base_offset < 0 || base_offset > INT64_MAX - UINT32_MAX)
        return Py_NewRef(Py_None); /* a record has at least two bytes */
    PyObject *call = arguments_like(like);
    if (call == NULL)
        return NULL;
    Maker maker = {call, PyTuple_GetItem(call, 0), PyTuple_GetItem(like, ITS_HEADERS), Py_TYPE(like),
                   (newfunc)PyType_GetSlot(&PyTuple_Type, Py_tp_new), base_offset, time_ms, time_ms, has_own_times};
    PyObject *records = make_records(&maker, all, count);
    Py_DECREF(call);
    if (records != NULL || (PyErr_Occurred() && !PyErr_ExceptionMatches(PyExc_UnicodeDecodeError)))
        return records;
    PyErr_Clear();
    return Py_NewRef(Py_None);
}

static PyMethodDef functions[] = {
    {"read_records", read_records, METH_VARARGS, "See compiled.py."},
    {NULL, NULL, 0, NULL},
};

static PyModuleDef_Slot slots[] = {{0, NULL}};

static struct PyModuleDef definition = {
    PyModuleDef_HEAD_INIT, "compiled_records", "See compiled.py.", 0, functions, slots, NULL, NULL, NULL,
};

PyMODINIT_FUNC PyInit_compiled_records(void)
{
    return PyModuleDef_Init(&definition);
}
