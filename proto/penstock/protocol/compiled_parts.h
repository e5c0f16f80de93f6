/* What the compiled modules have in common: reading protobuf's encoding within bounds, and making tuples. */

#include "compiled_abi.h"
#include <stdint.h>
#include <string.h>

typedef struct {
    const uint8_t *at;
    const uint8_t *end;
} Span;

static inline int read_varint(Span *span, uint64_t *number)
{
    uint64_t value = 0;
    for (int shift = 0; shift < 64 && span->at < span->end; shift += 7) {
        uint8_t byte = *span->at++;
        if (shift == 63 && byte > 1)
            return 0;
        value |= (uint64_t)(byte & 0x7f) << shift;
        if (byte < 0x80) {
            *number = value;
            return 1;
        }
    }
    return 0;
}

/* Read the length of a field and its content. A padded length is declined: libraries disagree about those. */
static inline int read_content(Span *span, Span *content)
{
    uint64_t size;
    const uint8_t *start = span->at;
    if (!read_varint(span, &size) || size > (uint64_t)(span->end - span->at) || (span->at - start > 1 && !span->at[-1]))
        return 0;
    content->at = span->at;
    content->end = span->at += size;
    return 1;
}

/* Skip a tag if it is the next byte. */
static inline int has_field(Span *span, uint8_t tag)
{
    if (span->at == span->end || *span->at != tag)
        return 0;
    span->at++;
    return 1;
}

/* Get the content of a bytes object. Return 0 for any other object. */
static inline int span_of(PyObject *object, Span *span)
{
    char *data;
    Py_ssize_t size;
    if (!PyBytes_Check(object) || PyBytes_AsStringAndSize(object, &data, &size) < 0)
        return 0;
    span->at = (const uint8_t *)data;
    span->end = span->at + size;
    return 1;
}

/* Get the value of an int. Return 0 for any other object, or if the value is too large. */
static inline int number_of(PyObject *object, int64_t *number)
{
    int overflow;
    if (!PyLong_CheckExact(object) && !PyLong_Check(object))
        return 0;
    *number = PyLong_AsLongLongAndOverflow(object, &overflow);
    return !overflow;
}

static inline int is_tuple(PyObject *object, Py_ssize_t size)
{
    return PyTuple_Check(object) && PyTuple_Size(object) == size;
}

static inline int is_tuple_type(PyObject *object)
{
    return PyType_Check(object) && PyType_IsSubtype((PyTypeObject *)object, &PyTuple_Type);
}

/* Write the lowest bytes of a number in big-endian order. Return where they end. */
static inline uint8_t *put_number(uint8_t *at, uint64_t number, int bytes)
{
    while (bytes--)
        *at++ = (uint8_t)(number >> 8 * bytes);
    return at;
}

/* Return a tuple of this type (see is_tuple_type), stealing the items' references. Return NULL if an item is NULL. */
static inline PyObject *new_tuple(PyObject *type, PyObject *const *items, Py_ssize_t count)
{
    PyObject *plain = NULL;
    Py_ssize_t present = 0;
    while (present < count && items[present] != NULL)
        present++;
    if (present < count || (plain = PyTuple_New(count)) == NULL) {
        for (Py_ssize_t place = 0; place < count; place++)
            Py_XDECREF(items[place]);
        return NULL;
    }
    for (Py_ssize_t place = 0; place < count; place++)
        PyTuple_SetItem(plain, place, items[place]);
    if (type == (PyObject *)&PyTuple_Type)
        return plain;
    PyObject *arguments = PyTuple_Pack(1, plain);
    newfunc make = (newfunc)PyType_GetSlot(&PyTuple_Type, Py_tp_new);
    PyObject *made = arguments == NULL ? NULL : make((PyTypeObject *)type, arguments, NULL);
    Py_XDECREF(arguments);
    Py_DECREF(plain);
    return made;
}

/* Extend a CRC-32C over some bytes with `extend` of google_crc32c. Return 0 if that has raised an exception. */
static inline int extend_crc(PyObject *extend, uint32_t *crc, const uint8_t *data, Py_ssize_t size)
{
    PyObject *before = PyLong_FromUnsignedLong(*crc);
    PyObject *bytes = before == NULL ? NULL
                      : size <= 256  ? PyBytes_FromStringAndSize((const char *)data, size) /* faster than a view */
                                     : PyMemoryView_FromMemory((char *)data, size, PyBUF_READ);
    PyObject *after = bytes == NULL ? NULL : PyObject_CallFunctionObjArgs(extend, before, bytes, NULL);
    Py_XDECREF(before);
    Py_XDECREF(bytes);
    if (after == NULL)
        return 0;
    *crc = (uint32_t)PyLong_AsUnsignedLongMask(after);
    Py_DECREF(after);
    return !PyErr_Occurred();
}

/* The return value of a function without a result: NULL if an exception is set, else None, so that Python does the
   work. */
static inline PyObject *declined(void)
{
    return PyErr_Occurred() ? NULL : Py_NewRef(Py_None);
}
