/* Reads protobuf messages into tuples, and writes them from tuples: as messages.py does in Python. It knows no message
   of its own: each call passes a form (a table of fields), which messages.py has built from the descriptor. For a
   message with other fields, with a field that appears twice, or with a value out of range, it returns None, and the
   caller does the work in Python. So this file has no errors of its own. It keeps nothing between calls. */

#include "compiled_parts.h"

/* As `Kind` in messages.py. */
enum { NOTHING, INT32, INT64, UINT32, UINT64, BOOL, BYTES, MESSAGE, MESSAGES };
enum { MOST_FIELDS = 8, MOST_FORMS = 8, LAST_NUMBER = 15, WITH_LENGTH = 2 };
enum { MOST_ITEMS = 100000 }; /* the longest list that is read; Python handles longer ones */

typedef struct Form Form;

typedef struct {
    int kind, has_presence;
    uint8_t tag;
    PyObject *absent;
    const Form *form; /* the inner form, for MESSAGE and MESSAGES */
} Field;

struct Form {
    PyObject *type;
    Py_ssize_t count;
    Field fields[MOST_FIELDS];
};

typedef struct {
    int count;
    Form all[MOST_FORMS];
} Forms;

/* Convert (type, ((number, kind, has_presence, absent, form), ...)) to a Form. Return NULL for any other shape. */
static const Form *form_of(PyObject *given, Forms *forms)
{
    if (forms->count == MOST_FORMS || !is_tuple(given, 2))
        return NULL;
    Form *form = &forms->all[forms->count++];
    PyObject *fields = PyTuple_GetItem(given, 1);
    form->type = PyTuple_GetItem(given, 0);
    if (!is_tuple_type(form->type) || !PyTuple_Check(fields) || (form->count = PyTuple_Size(fields)) > MOST_FIELDS)
        return NULL;
    for (Py_ssize_t index = 0; index < form->count; index++) {
        PyObject *one = PyTuple_GetItem(fields, index);
        Field *field = &form->fields[index];
        int64_t number, kind;
        if (!is_tuple(one, 5) || !number_of(PyTuple_GetItem(one, 0), &number) || !number_of(PyTuple_GetItem(one, 1), &kind) ||
            number < 0 || number > LAST_NUMBER || kind < NOTHING || kind > MESSAGES)
            return NULL;
        field->kind = (int)kind;
        field->tag = (uint8_t)(number << 3 | (kind >= BYTES ? WITH_LENGTH : 0));
        field->has_presence = PyTuple_GetItem(one, 2) == Py_True;
        field->absent = PyTuple_GetItem(one, 3);
        if (kind >= MESSAGE && (field->form = form_of(PyTuple_GetItem(one, 4), forms)) == NULL)
            return NULL;
    }
    return form;
}

static int is_in_range(int kind, int64_t number)
{
    switch (kind) {
    case INT32: return number >= INT32_MIN && number <= INT32_MAX;
    case UINT32: return number >= 0 && number <= UINT32_MAX;
    case UINT64: return number >= 0;
    case BOOL: return number == 0 || number == 1;
    default: return 1;
    }
}

/* ---- reading. NULL without an exception means that Python must do the work. */

static PyObject *read_message(const Form *form, Span span);

static PyObject *read_value(const Field *field, Span *span)
{
    uint64_t number;
    Span content;
    if (field->kind < BYTES) {
        if (!read_varint(span, &number) || !is_in_range(field->kind, (int64_t)number))
            return NULL;
        return field->kind == BOOL ? PyBool_FromLong((long)number) : PyLong_FromLongLong((int64_t)number);
    }
    if (!read_content(span, &content))
        return NULL;
    if (field->kind == BYTES)
        return PyBytes_FromStringAndSize((const char *)content.at, content.end - content.at);
    return read_message(field->form, content);
}

/* Read the next field into its place among the items. */
static int read_field(const Form *form, Span *span, PyObject **items)
{
    Py_ssize_t index = 0;
    while (index < form->count && (form->fields[index].kind == NOTHING || !has_field(span, form->fields[index].tag)))
        index++;
    if (index == form->count)
        return 0;
    const Field *field = &form->fields[index];
    if (field->kind != MESSAGES)
        return items[index] == NULL && (items[index] = read_value(field, span)) != NULL;
    if (items[index] == NULL && (items[index] = PyList_New(0)) == NULL)
        return 0;
    PyObject *value = PyList_Size(items[index]) < MOST_ITEMS ? read_value(field, span) : NULL;
    int is_added = value != NULL && PyList_Append(items[index], value) == 0;
    Py_XDECREF(value);
    return is_added;
}

static PyObject *read_message(const Form *form, Span span)
{
    PyObject *items[MOST_FIELDS] = {NULL};
    while (span.at < span.end)
        if (!read_field(form, &span, items)) {
            for (Py_ssize_t index = 0; index < form->count; index++)
                Py_XDECREF(items[index]);
            return NULL;
        }
    for (Py_ssize_t index = 0; index < form->count; index++)
        if (items[index] == NULL)
            items[index] = form->fields[index].kind == MESSAGES ? PyList_New(0) : Py_NewRef(form->fields[index].absent);
    return new_tuple(form->type, items, form->count);
}

/* ---- writing: one pass measures, a second one fills the bytes. No Python code runs in between. 0 means declined. */

typedef struct {
    uint8_t *begin; /* NULL while only measuring */
    Py_ssize_t size;
} Output;

static void write_varint(Output *output, uint64_t number)
{
    do {
        if (output->begin != NULL)
            output->begin[output->size] = (uint8_t)(number & 0x7f) | (number >= 0x80 ? 0x80 : 0);
        output->size++;
    } while (number >>= 7);
}

static int write_message(Output *output, const Form *form, PyObject *items);

static int write_inner(Output *output, const Field *field, PyObject *items)
{
    Output counted = {NULL, 0};
    if (!write_message(&counted, field->form, items))
        return 0;
    write_varint(output, field->tag);
    write_varint(output, (uint64_t)counted.size);
    if (output->begin != NULL)
        return write_message(output, field->form, items);
    output->size += counted.size;
    return 1;
}

static int write_all(Output *output, const Field *field, PyObject *all)
{
    int is_list = PyList_Check(all);
    if (!is_list && !PyTuple_Check(all))
        return 0;
    Py_ssize_t count = is_list ? PyList_Size(all) : PyTuple_Size(all);
    for (Py_ssize_t index = 0; index < count; index++)
        if (!write_inner(output, field, is_list ? PyList_GetItem(all, index) : PyTuple_GetItem(all, index)))
            return 0;
    return 1;
}

static int write_field(Output *output, const Field *field, PyObject *value)
{
    int64_t number = 0;
    Span content = {NULL, NULL};
    if (field->kind == NOTHING || value == Py_None)
        return 1;
    if (field->kind >= MESSAGE)
        return field->kind == MESSAGE ? write_inner(output, field, value) : write_all(output, field, value);
    if (field->kind == BYTES ? !span_of(value, &content) : !number_of(value, &number) || !is_in_range(field->kind, number))
        return 0;
    if (field->kind == BYTES)
        number = content.end - content.at;
    if (number == 0 && !field->has_presence)
        return 1;
    write_varint(output, field->tag);
    write_varint(output, (uint64_t)number);
    if (field->kind == BYTES) {
        if (output->begin != NULL)
            memcpy(output->begin + output->size, content.at, (size_t)number);
        output->size += (Py_ssize_t)number;
    }
    return 1;
}

static int write_message(Output *output, const Form *form, PyObject *items)
{
    if (!is_tuple(items, form->count))
        return 0;
    for (Py_ssize_t index = 0; index < form->count; index++)
        if (!write_field(output, &form->fields[index], PyTuple_GetItem(items, index)))
            return 0;
    return 1;
}

/* ---- for Python */

static const Form *take_form(PyObject *const *arguments, Py_ssize_t count, Forms *forms)
{
    forms->count = 0;
    const Form *form = count == 2 ? form_of(arguments[0], forms) : NULL;
    if (form == NULL)
        PyErr_SetString(PyExc_TypeError, "takes a form of at most 8 messages with 8 fields numbered up to 15, and a message");
    return form;
}

static PyObject *read_tuple(PyObject *module, PyObject *const *arguments, Py_ssize_t count)
{
    (void)module;
    Forms forms;
    Span data;
    const Form *form = take_form(arguments, count, &forms);
    PyObject *items = form != NULL && span_of(arguments[1], &data) ? read_message(form, data) : NULL;
    return items != NULL ? items : declined();
}

static PyObject *write_tuple(PyObject *module, PyObject *const *arguments, Py_ssize_t count)
{
    (void)module;
    Forms forms;
    Output output = {NULL, 0};
    const Form *form = take_form(arguments, count, &forms);
    if (form == NULL || !write_message(&output, form, arguments[1]))
        return declined();
    PyObject *data = PyBytes_FromStringAndSize(NULL, output.size);
    if (data != NULL && output.size) {
        output = (Output){(uint8_t *)PyBytes_AsString(data), 0};
        write_message(&output, form, arguments[1]);
    }
    return data;
}

/* ---- counting, as `_count` in object_count.py */

enum { MOST_DEPTH = 32 };

static void count_in(PyObject *layout, Span span, int depth, uint64_t *objects, uint64_t *fields)
{
    uint64_t tag, number;
    while (span.at < span.end) {
        const uint8_t *begin = span.at;
        int kind = read_varint(&span, &tag) && tag <= UINT32_MAX && depth < MOST_DEPTH ? (int)(tag & 7) : 7;
        uint64_t size = kind == 1 ? 8 : kind == 5 ? 4 : 0;
        int is_usual = size || (kind == 0 && read_varint(&span, &number)) || (kind == 2 && read_varint(&span, &size));
        if (!is_usual || size > (uint64_t)(span.end - span.at)) {
            *objects += (uint64_t)(span.end - begin);
            return;
        }
        Span content = {span.at, span.at + size};
        span.at += size, ++*fields;
        PyObject *inner = tag >> 3 < (uint64_t)PyList_Size(layout) ? PyList_GetItem(layout, (Py_ssize_t)(tag >> 3)) : Py_None;
        *objects += inner == Py_None ? 0 : inner == Py_True && kind == 2 ? size : 1;
        if (kind == 2 && PyList_Check(inner))
            count_in(inner, content, depth + 1, objects, fields);
    }
}

static PyObject *count_fields(PyObject *module, PyObject *const *arguments, Py_ssize_t count)
{
    (void)module;
    Span data;
    uint64_t objects = 0, fields = 0;
    if (count != 2 || !PyList_Check(arguments[0]) || !span_of(arguments[1], &data))
        return declined();
    count_in(arguments[0], data, 0, &objects, &fields);
    return Py_BuildValue("KK", (unsigned long long)objects, (unsigned long long)fields);
}

static PyMethodDef functions[] = {
    {"count_fields", (PyCFunction)(void (*)(void))count_fields, METH_FASTCALL, "See object_count.py."},
    {"read_tuple", (PyCFunction)(void (*)(void))read_tuple, METH_FASTCALL, "See compiled.py."},
    {"write_tuple", (PyCFunction)(void (*)(void))write_tuple, METH_FASTCALL, "See compiled.py."},
    {NULL, NULL, 0, NULL},
};

static PyModuleDef_Slot slots[] = {{0, NULL}};

static struct PyModuleDef definition = {
    PyModuleDef_HEAD_INIT, "compiled_messages", "See compiled.py.", 0, functions, slots, NULL, NULL, NULL,
};

PyMODINIT_FUNC PyInit_compiled_messages(void)
{
    return PyModuleDef_Init(&definition);
}
