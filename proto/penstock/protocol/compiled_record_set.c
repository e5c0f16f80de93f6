/* Writes a serialized RecordSet, as `encode_record_set` in record_set.py does it in Python. For unusual arguments
   `write_records` returns None, and the caller does the work in Python. */

#include "compiled_abi.h"
#include <stdint.h>
#include <string.h>

/* Tags of the fields: the number, and how the field is encoded. See record.proto. */
enum { RECORDS = 0x0a, OFFSET_DELTA = 0x08, TIMESTAMP_DELTA = 0x10, KEY = 0x1a, VALUE = 0x22 };

typedef struct {
    const char *at; /* NULL if the field is absent */
    uint64_t size;
} Content;

typedef struct {
    uint64_t offset, time; /* 0 is not written. `time` is in zigzag encoding */
    Content key, value, headers;
} Fields;

typedef struct {
    PyObject *values, *keys, *headers; /* list, list or None, dict */
    uint64_t first;                    /* the offset of the first record */
} Source;

static uint64_t varint_size(uint64_t number)
{
    uint64_t size = 1;
    while (number >>= 7)
        size++;
    return size;
}

static uint64_t content_size(Content content)
{
    return content.at == NULL ? 0 : 1 + varint_size(content.size) + content.size;
}

static uint64_t number_size(uint64_t number)
{
    return number == 0 ? 0 : 1 + varint_size(number);
}

static uint64_t size_of(const Fields *fields)
{
    return number_size(fields->offset) + number_size(fields->time) + content_size(fields->key) +
           content_size(fields->value) + fields->headers.size;
}

static char *write_number(char *at, char tag, uint64_t number)
{
    *at++ = tag;
    for (; number > 0x7f; number >>= 7)
        *at++ = (char)(number | 0x80);
    *at++ = (char)number;
    return at;
}

static char *write_content(char *at, char tag, Content content)
{
    if (content.at == NULL)
        return at;
    at = write_number(at, tag, content.size);
    memcpy(at, content.at, content.size);
    return at + content.size;
}

static char *write_record(char *at, const Fields *fields)
{
    at = write_number(at, RECORDS, size_of(fields));
    if (fields->offset)
        at = write_number(at, OFFSET_DELTA, fields->offset);
    if (fields->time)
        at = write_number(at, TIMESTAMP_DELTA, fields->time);
    at = write_content(at, KEY, fields->key);
    at = write_content(at, VALUE, fields->value);
    if (fields->headers.at != NULL)
        memcpy(at, fields->headers.at, fields->headers.size);
    return at + fields->headers.size;
}

/* Take the bytes of an object. Return 0 if it is neither bytes nor None. */
static int take_content(PyObject *object, Content *content)
{
    content->at = NULL;
    content->size = 0;
    if (object == Py_None)
        return 1;
    if (object == NULL || !PyBytes_CheckExact(object))
        return 0;
    content->at = PyBytes_AsString(object);
    content->size = (uint64_t)PyBytes_Size(object);
    return 1;
}

/* Take the serialized headers of this record. */
static int take_headers(PyObject *headers, Py_ssize_t number, Content *content)
{
    memset(content, 0, sizeof *content);
    if (PyDict_Size(headers) == 0)
        return 1;
    PyObject *index = PyLong_FromSsize_t(number);
    PyObject *own = index == NULL ? NULL : PyDict_GetItemWithError(headers, index);
    Py_XDECREF(index);
    return own == NULL ? !PyErr_Occurred() : take_content(own, content);
}

/* Write the records from `start` to `end`, which share a timestamp, at `*at`, and advance it. If `*at` is NULL, only
   add their size to `*size`. Return 0 if an object has an unexpected type. */
static int write_run(const Source *source, Py_ssize_t start, Py_ssize_t end, uint64_t time, char **at, uint64_t *size)
{
    for (Py_ssize_t number = start; number < end; number++) {
        Fields fields = {source->first + (uint64_t)number, time, {NULL, 0}, {NULL, 0}, {NULL, 0}};
        if (!take_content(PyList_GetItem(source->values, number), &fields.value) ||
            (source->keys != Py_None && !take_content(PyList_GetItem(source->keys, number), &fields.key)) ||
            !take_headers(source->headers, number, &fields.headers))
            return 0;
        if (*at != NULL)
            *at = write_record(*at, &fields);
        else
            *size += 1 + varint_size(size_of(&fields)) + size_of(&fields);
    }
    return 1;
}

/* Like write_run, for all records. `stamps` has the runs of equal timestamps, as (first index, timestamp in ms). */
static int write_runs(const Source *source, PyObject *stamps, int64_t base_ms, char *at, uint64_t *size)
{
    Py_ssize_t runs = PyList_Size(stamps), count = PyList_Size(source->values), start = 0;
    for (Py_ssize_t run = 0; run < runs; run++) {
        PyObject *present = PyList_GetItem(stamps, run), *next = run + 1 < runs ? PyList_GetItem(stamps, run + 1) : NULL;
        Py_ssize_t end = count;
        long long stamp_ms, ignored;
        if (!PyArg_ParseTuple(present, "nL", &start, &stamp_ms) ||
            (next != NULL && !PyArg_ParseTuple(next, "nL", &end, &ignored)))
            return 0;
        uint64_t delta = (uint64_t)stamp_ms - (uint64_t)base_ms;
        if (start < 0 || end > count || !write_run(source, start, end, (delta << 1) ^ (0 - (delta >> 63)), &at, size))
            return 0;
    }
    return 1;
}

static PyObject *write_records(PyObject *Py_UNUSED(module), PyObject *arguments)
{
    Source source;
    PyObject *stamps;
    Py_ssize_t first;
    long long base_ms;
    if (!PyArg_ParseTuple(arguments, "OOOOnL:write_records", &source.values, &source.keys, &source.headers, &stamps, &first,
                          &base_ms))
        return NULL;
    if (!PyList_CheckExact(source.values) || !PyList_CheckExact(stamps) || !PyDict_CheckExact(source.headers) || first < 0 ||
        (source.keys != Py_None &&
         (!PyList_CheckExact(source.keys) || PyList_Size(source.keys) != PyList_Size(source.values))))
        return Py_NewRef(Py_None);
    source.first = (uint64_t)first;
    uint64_t size = 0;
    if (!write_runs(&source, stamps, base_ms, NULL, &size) || size > PY_SSIZE_T_MAX)
        return PyErr_Occurred() ? NULL : Py_NewRef(Py_None);
    PyObject *written = PyBytes_FromStringAndSize(NULL, (Py_ssize_t)size);
    if (written != NULL)
        write_runs(&source, stamps, base_ms, PyBytes_AsString(written), &size); /* cannot fail: no code ran since the
                                                                                   first pass */
    return written;
}

static PyMethodDef functions[] = {
    {"write_records", write_records, METH_VARARGS, "See compiled.py."},
    {NULL, NULL, 0, NULL},
};

static PyModuleDef_Slot slots[] = {{0, NULL}};

static struct PyModuleDef definition = {
    PyModuleDef_HEAD_INIT, "compiled_record_set", "See compiled.py.", 0, functions, slots, NULL, NULL, NULL,
};

PyMODINIT_FUNC PyInit_compiled_record_set(void)
{
    return PyModuleDef_Init(&definition);
}
