/* The classes of collected.py, compiled. That file says what they do; tests run both and compare them. */

#include "compiled_abi.h"
#include <stddef.h>
#include <structmember.h>

enum { RECORD_OVERHEAD = 26, RECORD_MEMORY = 128 }; /* as in collected.py */

typedef struct {
    PyObject_HEAD
    long long used_bytes;
    long long buffer_bytes;
} BufferMemory;

typedef struct {
    PyObject_HEAD
    PyObject *memory, *values, *keys, *waiters;
    long long room;
    long long timestamp_ms;
    char has_waiters;
} BatchColumns;

static PyTypeObject *memory_type; /* lives as long as the process, like the module */

static int is_complete(const BatchColumns *self)
{
    if (self->memory != NULL && PyObject_TypeCheck(self->memory, memory_type) && self->values != NULL &&
        self->waiters != NULL && self->keys != NULL)
        return 1;
    PyErr_SetString(PyExc_AttributeError, "memory, values, keys and waiters must be set first");
    return 0;
}

/* Return whether a record has the same timestamp as the previous one. A number that overflows counts as different. */
static int is_now(const BatchColumns *self, PyObject *timestamp_ms)
{
    int overflow;
    return PyLong_CheckExact(timestamp_ms) &&
           PyLong_AsLongLongAndOverflow(timestamp_ms, &overflow) == self->timestamp_ms && !overflow;
}

static PyObject *add(PyObject *object, PyObject *const *arguments, Py_ssize_t count)
{
    BatchColumns *self = (BatchColumns *)object;
    if (count != 4)
        return PyErr_Format(PyExc_TypeError, "add() takes 4 arguments, not %zd", count);
    PyObject *key = arguments[0], *value = arguments[1], *waiter = arguments[3];
    if (!is_complete(self))
        return NULL;
    if (!PyBytes_CheckExact(value) || !is_now(self, arguments[2]))
        return Py_NewRef(Py_False);
    long long size = RECORD_OVERHEAD + (long long)PyBytes_Size(value);
    if (key != Py_None) {
        if (!PyBytes_CheckExact(key) || self->keys == Py_None)
            return Py_NewRef(Py_False);
        size += PyBytes_Size(key);
    }
    BufferMemory *memory = (BufferMemory *)self->memory;
    long long used = memory->used_bytes + size + RECORD_MEMORY;
    if (size > self->room || used > memory->buffer_bytes)
        return Py_NewRef(Py_False);
    if ((self->keys != Py_None && PyList_Append(self->keys, key) < 0) || PyList_Append(self->values, value) < 0 ||
        PyList_Append(self->waiters, waiter) < 0)
        return NULL;
    if (waiter != Py_None)
        self->has_waiters = 1;
    self->room -= size;
    memory->used_bytes = used;
    return Py_NewRef(Py_True);
}

static int clear(PyObject *object)
{
    BatchColumns *self = (BatchColumns *)object;
    Py_CLEAR(self->memory);
    Py_CLEAR(self->values);
    Py_CLEAR(self->keys);
    Py_CLEAR(self->waiters);
    return 0;
}

static int traverse(PyObject *object, visitproc visit, void *arg)
{
    BatchColumns *self = (BatchColumns *)object;
    Py_VISIT(Py_TYPE(object));
    Py_VISIT(self->memory);
    Py_VISIT(self->values);
    Py_VISIT(self->keys);
    Py_VISIT(self->waiters);
    return 0;
}

static void release(PyObject *object)
{
    PyTypeObject *type = Py_TYPE(object);
    ((freefunc)PyType_GetSlot(type, Py_tp_free))(object);
    Py_DECREF(type);
}

static void release_collected(PyObject *object)
{
    PyObject_GC_UnTrack(object);
    clear(object);
    release(object);
}

static PyMemberDef memory_members[] = {
    {"used_bytes", T_LONGLONG, offsetof(BufferMemory, used_bytes), 0, NULL},
    {"buffer_bytes", T_LONGLONG, offsetof(BufferMemory, buffer_bytes), 0, NULL},
    {NULL, 0, 0, 0, NULL},
};

static PyMemberDef collected_members[] = {
    {"memory", T_OBJECT_EX, offsetof(BatchColumns, memory), 0, NULL},
    {"values", T_OBJECT_EX, offsetof(BatchColumns, values), 0, NULL},
    {"keys", T_OBJECT_EX, offsetof(BatchColumns, keys), 0, NULL},
    {"waiters", T_OBJECT_EX, offsetof(BatchColumns, waiters), 0, NULL},
    {"room", T_LONGLONG, offsetof(BatchColumns, room), 0, NULL},
    {"timestamp_ms", T_LONGLONG, offsetof(BatchColumns, timestamp_ms), 0, NULL},
    {"has_waiters", T_BOOL, offsetof(BatchColumns, has_waiters), 0, NULL},
    {NULL, 0, 0, 0, NULL},
};

static PyMethodDef collected_methods[] = {
    {"add", (PyCFunction)(void (*)(void))add, METH_FASTCALL, "See collected.py."},
    {NULL, NULL, 0, NULL},
};

static PyType_Slot memory_slots[] = {
    {Py_tp_members, memory_members},
    {Py_tp_dealloc, release},
    {0, NULL},
};

static PyType_Slot collected_slots[] = {
    {Py_tp_members, collected_members}, {Py_tp_methods, collected_methods}, {Py_tp_traverse, traverse},
    {Py_tp_clear, clear},               {Py_tp_dealloc, release_collected}, {0, NULL},
};

static PyType_Spec memory_spec = {
    "penstock.client.producer.compiled_collected.BufferMemory", sizeof(BufferMemory), 0,
    Py_TPFLAGS_DEFAULT | Py_TPFLAGS_BASETYPE, memory_slots,
};

static PyType_Spec collected_spec = {
    "penstock.client.producer.compiled_collected.BatchColumns", sizeof(BatchColumns), 0,
    Py_TPFLAGS_DEFAULT | Py_TPFLAGS_BASETYPE | Py_TPFLAGS_HAVE_GC, collected_slots,
};

static struct PyModuleDef definition = {
    PyModuleDef_HEAD_INIT, "compiled_collected", "See collected.py.", -1, NULL, NULL, NULL, NULL, NULL,
};

PyMODINIT_FUNC PyInit_compiled_collected(void)
{
    PyObject *module = PyModule_Create(&definition);
    PyObject *collected = PyType_FromSpec(&collected_spec);
    memory_type = (PyTypeObject *)PyType_FromSpec(&memory_spec);
    if (module == NULL || collected == NULL || memory_type == NULL ||
        PyModule_AddObjectRef(module, "BatchColumns", collected) < 0 ||
        PyModule_AddObjectRef(module, "BufferMemory", (PyObject *)memory_type) < 0)
        Py_CLEAR(module);
    Py_XDECREF(collected);
    return module;
}
