/* One end of an HTTP/2 connection, built on libnghttp2, without IO. session.py and compiled_session.pyi have the
   contract of each method. nghttp2 reads and writes all frames. This file only collects what its callbacks report into a list of events,
   and hands it the data of streams. It never calls Python code: the garbage collector is disabled while nghttp2 runs,
   so no finalizer can enter a session again or let another thread in. */

#include "compiled_abi.h"
#include "nghttp2_abi.h"

#include <dlfcn.h>
#include <string.h>

/* As in session.py. */
enum { HEADERS, LAST_HEADERS, DATA, END, CLOSED, SENT, SETTINGS, PING_ACK, GOAWAY };

enum {
    CONNECTION_WINDOW_BYTES = 1 << 30, /* refilled on arrival: only stream windows hold senders back */
    OUTPUT_BYTES = 256 << 10,          /* `output` stops at this size */
    FRAME_BYTES = (16 << 10) + 512,    /* the most that nghttp2 writes at a time */
    MAX_FIELDS = 128,                  /* the most fields in an outgoing header block */
    FIELD_OVERHEAD_BYTES = 32,         /* RFC 9113, 6.5.2 */
    PREFACE_BYTES = 24,                /* RFC 9113, 3.4 */
    LENGTH_BYTES = 3,                  /* a frame begins with its length */
    REST_OF_HEADER_BYTES = 6,
    FRAME_US = 2,                      /* estimated work: microseconds per frame, and bytes per microsecond */
    BYTES_PER_US = 256,
    FIELD_BYTES_PER_US = 16,           /* one HPACK byte may expand to 4 KiB of fields */
    MAX_QUEUED_FRAMES = 10000,         /* plus two per stream; limits a peer that asks but does not read */
    MAX_CONTINUATIONS = 8,
    RESET_BURST = 10000,
    RESETS_PER_SECOND = 1000,
    GLITCH_BURST = 100000, /* limits discarded frames; a cancelled call may have 256 in flight */
    GLITCHES_PER_SECOND = 10000,
    MAX_PIECES = 64, /* the most DATA pieces that are merged into one event */
};

#define AS_MEMBER(result, name, parameters) result(*name) parameters;
static struct {
    NEEDED_FUNCTIONS(AS_MEMBER)
} h2;
static void *callbacks;  /* NULL until the library is loaded */
static void *options[2]; /* one for clients, one for servers */
static char output_buffer[OUTPUT_BYTES + FRAME_BYTES];

/* What a stream has yet to send. */
typedef struct {
    PyObject *parts[2]; /* a part is NULL once it is sent */
    Py_ssize_t at;      /* the position in the first unsent part */
    PyObject *trailers;
    int is_ending, is_watched;
} Outgoing;

typedef struct {
    PyObject_HEAD
    void *session;
    PyObject *events;
    PyObject *outgoing; /* maps a stream id to a capsule with its Outgoing */
    int is_server, has_failed;
    char *block; /* the header block that is arriving */
    size_t block_bytes, block_capacity, list_bytes, max_list_bytes, expanded_bytes;
    size_t frame_left, length; /* what is missing of the frame that is arriving; the length of the next one */
    int length_bytes;          /* how many bytes of that length have arrived */
    struct {
        const char *at; /* points into the argument of `receive` */
        size_t bytes;
    } pieces[MAX_PIECES];
    int piece_count;
    int32_t piece_stream;
} Session;

/* ---- events */

/* Takes over the reference to `value`. These functions return what a callback returns to nghttp2. */
static int append_event(Session *self, int kind, int32_t stream, PyObject *value)
{
    PyObject *event = value == NULL ? NULL : Py_BuildValue("iiN", kind, (int)stream, value);
    int result = event == NULL ? -1 : PyList_Append(self->events, event);
    Py_XDECREF(event);
    return result < 0 ? SESSION_FAILURE : 0;
}

static int report_pieces(Session *self)
{
    size_t bytes = 0;
    int count = self->piece_count;
    if (count == 0)
        return 0;
    self->piece_count = 0;
    for (int index = 0; index < count; index++)
        bytes += self->pieces[index].bytes;
    PyObject *data = PyBytes_FromStringAndSize(NULL, (Py_ssize_t)bytes);
    if (data == NULL)
        return SESSION_FAILURE;
    char *into = PyBytes_AsString(data);
    for (int index = 0; index < count; into += self->pieces[index++].bytes)
        memcpy(into, self->pieces[index].at, self->pieces[index].bytes);
    return append_event(self, DATA, self->piece_stream, data);
}

static int report(Session *self, int kind, int32_t stream, long number)
{
    return report_pieces(self) ? SESSION_FAILURE : append_event(self, kind, stream, PyLong_FromLong(number));
}

/* ---- what streams send */

static void free_outgoing(PyObject *capsule)
{
    Outgoing *outgoing = PyCapsule_GetPointer(capsule, NULL);
    Py_XDECREF(outgoing->parts[0]);
    Py_XDECREF(outgoing->parts[1]);
    Py_XDECREF(outgoing->trailers);
    PyMem_Free(outgoing);
}

static int add_outgoing(Session *self, int32_t stream)
{
    Outgoing *outgoing = PyMem_Calloc(1, sizeof *outgoing);
    if (outgoing == NULL)
        return PyErr_NoMemory(), -1;
    PyObject *capsule = PyCapsule_New(outgoing, NULL, free_outgoing);
    if (capsule == NULL)
        return PyMem_Free(outgoing), -1;
    PyObject *key = PyLong_FromLong(stream);
    int result = key == NULL ? -1 : PyDict_SetItem(self->outgoing, key, capsule);
    Py_XDECREF(key);
    Py_DECREF(capsule);
    return result;
}

static int drop_outgoing(Session *self, int32_t stream)
{
    PyObject *key = PyLong_FromLong(stream);
    int result = key == NULL ? -1 : PyDict_Contains(self->outgoing, key);
    if (result > 0)
        result = PyDict_DelItem(self->outgoing, key);
    Py_XDECREF(key);
    return result;
}

/* Returns NULL if the stream is closed, or this side has reset it. */
static Outgoing *outgoing_of(Session *self, int32_t stream)
{
    PyObject *key = PyLong_FromLong(stream);
    PyObject *capsule = key == NULL ? NULL : PyDict_GetItemWithError(self->outgoing, key);
    Py_XDECREF(key);
    return capsule == NULL ? NULL : PyCapsule_GetPointer(capsule, NULL);
}

/* Returns the number of fields, or -1 with an exception. They point into `block`. */
static int split_block(PyObject *block, Field *fields)
{
    char *at;
    Py_ssize_t bytes;
    int count = 0;
    if (PyBytes_AsStringAndSize(block, &at, &bytes) < 0)
        return -1;
    for (const char *end = at + bytes; at < end; count++) {
        char *name = at + 1, *middle = memchr(name, '\0', (size_t)(end - name));
        if (*at != '\n' || middle == NULL || count == MAX_FIELDS)
            return PyErr_SetString(PyExc_ValueError, "the header block is malformed or has too many fields"), -1;
        char *value = middle + 1, *next = memchr(value, '\n', (size_t)(end - value));
        at = next == NULL ? value + (end - value) : next;
        fields[count] = (Field){name, value, (size_t)(middle - name), (size_t)(at - value), 0};
    }
    return count;
}

static size_t copy_parts(Outgoing *outgoing, char *into, size_t most)
{
    size_t copied = 0;
    for (int index = 0; index < 2; index++) {
        PyObject *part = outgoing->parts[index];
        if (part == NULL)
            continue;
        size_t left = (size_t)(PyBytes_Size(part) - outgoing->at), bytes = left < most - copied ? left : most - copied;
        memcpy(into + copied, PyBytes_AsString(part) + outgoing->at, bytes);
        copied += bytes, outgoing->at += (Py_ssize_t)bytes;
        if (bytes < left)
            break;
        outgoing->at = 0;
        Py_CLEAR(outgoing->parts[index]);
    }
    return copied;
}

static ssize_t provide(void *session, int32_t stream, char *into, size_t most, uint32_t *flags, void *source, void *owner)
{
    (void)source;
    Outgoing *outgoing = outgoing_of(owner, stream);
    if (outgoing == NULL)
        return STREAM_FAILURE;
    ssize_t copied = (ssize_t)copy_parts(outgoing, into, most);
    if (outgoing->parts[1] != NULL)
        return copied;
    if (outgoing->is_watched && report(owner, SENT, stream, 0))
        return SESSION_FAILURE;
    outgoing->is_watched = 0;
    if (!outgoing->is_ending)
        return copied ? copied : DEFERRED;
    *flags |= DATA_EOF;
    if (outgoing->trailers != NULL) {
        Field fields[MAX_FIELDS];
        int count = split_block(outgoing->trailers, fields);
        *flags |= DATA_NO_END_STREAM;
        if (count < 0 || h2.submit_trailer(session, stream, fields, (size_t)count))
            return SESSION_FAILURE;
    }
    return copied;
}

static const Provider provider = {NULL, provide};

/* ---- nghttp2's callbacks */

static int on_begin_headers(void *session, const Frame *frame, void *owner)
{
    (void)session, (void)frame;
    Session *self = owner;
    self->block_bytes = self->list_bytes = 0;
    return 0;
}

static int refuse_stream(void *session, int32_t stream, uint32_t code)
{
    return h2.submit_rst_stream(session, 0, stream, code) ? SESSION_FAILURE : STREAM_FAILURE;
}

static int has_separator(const char *text, size_t bytes)
{
    return memchr(text, '\n', bytes) != NULL || memchr(text, '\0', bytes) != NULL;
}

static int on_field(void *session, const Frame *frame, const char *name, size_t name_bytes, const char *value,
                    size_t value_bytes, uint8_t flags, void *owner)
{
    (void)flags;
    Session *self = owner;
    size_t needed = self->block_bytes + name_bytes + value_bytes + 2;
    self->expanded_bytes += name_bytes + value_bytes + FIELD_OVERHEAD_BYTES;
    if ((self->list_bytes += name_bytes + value_bytes + FIELD_OVERHEAD_BYTES) > self->max_list_bytes)
        return refuse_stream(session, frame->stream, ENHANCE_YOUR_CALM);
    if (has_separator(name, name_bytes) || has_separator(value, value_bytes))
        return refuse_stream(session, frame->stream, PROTOCOL_ERROR);
    if (needed > self->block_capacity) {
        char *larger = PyMem_Realloc(self->block, 2 * needed);
        if (larger == NULL)
            return PyErr_NoMemory(), SESSION_FAILURE;
        self->block = larger, self->block_capacity = 2 * needed;
    }
    char *at = self->block + self->block_bytes;
    at[0] = '\n', at[1 + name_bytes] = '\0';
    memcpy(at + 1, name, name_bytes);
    memcpy(at + 2 + name_bytes, value, value_bytes);
    self->block_bytes = needed;
    return 0;
}

static int on_data(void *session, uint8_t flags, int32_t stream, const char *data, size_t bytes, void *owner)
{
    (void)flags;
    Session *self = owner;
    if ((stream != self->piece_stream || self->piece_count == MAX_PIECES) && report_pieces(self))
        return SESSION_FAILURE;
    self->piece_stream = stream;
    self->pieces[self->piece_count].at = data;
    self->pieces[self->piece_count++].bytes = bytes;
    return h2.session_consume_connection(session, bytes) ? SESSION_FAILURE : 0;
}

static int on_frame(void *session, const Frame *frame, void *owner)
{
    (void)session;
    Session *self = owner;
    switch (frame->type) {
    case FRAME_DATA:
        return frame->flags & FLAG_END_STREAM ? report(self, END, frame->stream, 0) : 0;
    case FRAME_HEADERS:
        if (report_pieces(self))
            return SESSION_FAILURE;
        return append_event(self, frame->flags & FLAG_END_STREAM ? LAST_HEADERS : HEADERS, frame->stream,
                            PyBytes_FromStringAndSize(self->block, (Py_ssize_t)self->block_bytes));
    case FRAME_SETTINGS:
        return frame->flags & FLAG_ACK ? 0 : report(self, SETTINGS, 0, 0);
    case FRAME_PING:
        return frame->flags & FLAG_ACK ? report(self, PING_ACK, 0, 0) : 0;
    case FRAME_GOAWAY:
        return report(self, GOAWAY, 0, 0);
    default:
        return 0;
    }
}

/* A server that has answered in full tells a client that still sends to stop (RFC 9113, 8.1). */
static int on_frame_sent(void *session, const Frame *frame, void *owner)
{
    int is_last = frame->type <= FRAME_HEADERS && frame->flags & FLAG_END_STREAM;
    if (is_last && ((Session *)owner)->is_server && h2.session_get_stream_remote_close(session, frame->stream) == 0)
        return h2.submit_rst_stream(session, 0, frame->stream, NO_ERROR) ? SESSION_FAILURE : 0;
    return 0;
}

/* Without this, a client would wait for ever for a header block that is too large to be sent. */
static int on_frame_unsent(void *session, const Frame *frame, int error, void *owner)
{
    if (frame->type == FRAME_HEADERS && error == TOO_LARGE && ((Session *)owner)->is_server)
        return h2.submit_rst_stream(session, 0, frame->stream, ENHANCE_YOUR_CALM) ? SESSION_FAILURE : 0;
    return 0;
}

static int on_close(void *session, int32_t stream, uint32_t code, void *owner)
{
    (void)session;
    Session *self = owner;
    return drop_outgoing(self, stream) < 0 ? SESSION_FAILURE : report(self, CLOSED, stream, (long)code);
}

/* ---- methods. After a failure nghttp2 allows nothing but to delete the session, so they do nothing then. */

static PyObject *fail(Session *self, const char *text)
{
    self->has_failed = 1;
    if (!PyErr_Occurred())
        PyErr_SetString(PyExc_ConnectionError, text);
    return NULL;
}

/* A non-fatal error means that a stream or the session has ended. It is ignored, because an event reports that too. */
static PyObject *submitted(Session *self, int result)
{
    if (result <= FATAL)
        return fail(self, h2.strerror(result));
    return PyErr_Occurred() ? NULL : Py_NewRef(Py_None);
}

/* Returns how many of the bytes belong to the current frame and at most `most` further ones. Counts those in
   `*frames`. */
static size_t measure(Session *self, const uint8_t *data, size_t bytes, int most, int *frames)
{
    size_t at = 0;
    while (at < bytes && (self->frame_left || self->length_bytes || *frames < most)) {
        if (self->frame_left) {
            size_t step = self->frame_left < bytes - at ? self->frame_left : bytes - at;
            at += step, self->frame_left -= step;
            continue;
        }
        self->length = self->length << 8 | data[at++];
        if (++self->length_bytes == LENGTH_BYTES) {
            self->frame_left = self->length + REST_OF_HEADER_BYTES;
            self->length = 0, self->length_bytes = 0, ++*frames;
        }
    }
    return at;
}

static PyObject *receive(Session *self, PyObject *arguments)
{
    Py_buffer data;
    int most, frames = 0;
    if (self->has_failed)
        return fail(self, "the session has failed before");
    if (!PyArg_ParseTuple(arguments, "y*i", &data, &most))
        return NULL;
    size_t taken = measure(self, data.buf, (size_t)data.len, most, &frames);
    int was_collecting = PyGC_Disable();
    self->expanded_bytes = 0;
    ssize_t result = h2.session_mem_recv(self->session, data.buf, taken);
    if (result >= 0)
        result = report_pieces(self);
    self->piece_count = 0;
    if (was_collecting)
        PyGC_Enable();
    PyBuffer_Release(&data);
    if (result < 0 || PyErr_Occurred())
        return fail(self, h2.strerror((int)result));
    size_t allowed = MAX_QUEUED_FRAMES + 2 * (size_t)PyDict_Size(self->outgoing);
    if (h2.session_get_outbound_queue_size(self->session) > allowed)
        return fail(self, "too many frames wait to be sent");
    size_t cost = (size_t)frames * FRAME_US + taken / BYTES_PER_US + self->expanded_bytes / FIELD_BYTES_PER_US;
    return Py_BuildValue("nn", (Py_ssize_t)taken, (Py_ssize_t)cost);
}

static PyObject *output(Session *self, PyObject *unused)
{
    (void)unused;
    const char *frame;
    ssize_t bytes = 0, used = 0;
    int was_collecting = PyGC_Disable();
    while (!self->has_failed && used < OUTPUT_BYTES && (bytes = h2.session_mem_send(self->session, &frame)) > 0) {
        if (bytes > FRAME_BYTES) {
            bytes = TOO_LARGE;
            break;
        }
        memcpy(output_buffer + used, frame, (size_t)bytes);
        used += bytes;
    }
    if (was_collecting)
        PyGC_Enable();
    if (bytes < 0 || PyErr_Occurred())
        return fail(self, h2.strerror((int)bytes));
    return PyBytes_FromStringAndSize(output_buffer, used);
}

static PyObject *request(Session *self, PyObject *block)
{
    Field fields[MAX_FIELDS];
    int count = split_block(block, fields);
    if (count < 0)
        return NULL;
    int32_t stream = FATAL;
    if (!self->has_failed)
        stream = h2.submit_request(self->session, NULL, fields, (size_t)count, &provider, NULL);
    if (stream < 0 || add_outgoing(self, stream) < 0)
        return fail(self, h2.strerror(stream));
    return PyLong_FromLong(stream);
}

static PyObject *respond(Session *self, PyObject *arguments)
{
    Field fields[MAX_FIELDS];
    int stream, is_last, count;
    PyObject *block;
    if (!PyArg_ParseTuple(arguments, "iSp", &stream, &block, &is_last) || (count = split_block(block, fields)) < 0)
        return NULL;
    if (self->has_failed || h2.session_get_stream_remote_close(self->session, stream) < 0)
        return Py_NewRef(Py_None);
    if (!is_last && add_outgoing(self, stream) < 0)
        return NULL;
    return submitted(self, h2.submit_response(self->session, stream, fields, (size_t)count, is_last ? NULL : &provider));
}

static PyObject *send_data(Session *self, PyObject *arguments)
{
    int stream;
    PyObject *head, *body;
    if (!PyArg_ParseTuple(arguments, "iSS", &stream, &head, &body))
        return NULL;
    Outgoing *outgoing = self->has_failed ? NULL : outgoing_of(self, stream);
    if (outgoing == NULL)
        return submitted(self, 0);
    if (outgoing->parts[1] != NULL || outgoing->is_ending)
        return PyErr_Format(PyExc_ValueError, "stream %d still sends, or has been ended", stream);
    outgoing->parts[0] = Py_NewRef(head), outgoing->parts[1] = Py_NewRef(body);
    return submitted(self, h2.session_resume_data(self->session, stream));
}

static PyObject *end_stream(Session *self, PyObject *arguments)
{
    Field fields[MAX_FIELDS];
    int stream;
    PyObject *trailers = NULL;
    if (!PyArg_ParseTuple(arguments, "i|S", &stream, &trailers) || (trailers && split_block(trailers, fields) < 0))
        return NULL;
    Outgoing *outgoing = self->has_failed ? NULL : outgoing_of(self, stream);
    if (outgoing == NULL || outgoing->is_ending)
        return submitted(self, 0);
    outgoing->is_ending = 1, outgoing->trailers = Py_XNewRef(trailers);
    return submitted(self, h2.session_resume_data(self->session, stream));
}

static PyObject *watch_unsent(Session *self, PyObject *number)
{
    long stream = PyLong_AsLong(number);
    Outgoing *outgoing = PyErr_Occurred() ? NULL : outgoing_of(self, (int32_t)stream);
    if (outgoing == NULL)
        return PyErr_Occurred() ? NULL : PyLong_FromLong(0);
    if (!(outgoing->is_watched = outgoing->parts[1] != NULL))
        return PyLong_FromLong(0);
    Py_ssize_t head = outgoing->parts[0] == NULL ? 0 : PyBytes_Size(outgoing->parts[0]);
    return PyLong_FromSsize_t(head + PyBytes_Size(outgoing->parts[1]) - outgoing->at);
}

static PyObject *window(Session *self, PyObject *number)
{
    long stream = PyLong_AsLong(number);
    if (PyErr_Occurred())
        return NULL;
    return PyLong_FromLong(self->has_failed ? -1 : h2.session_get_stream_local_window_size(self->session, (int32_t)stream));
}

static PyObject *widen(Session *self, PyObject *arguments)
{
    int stream, bytes;
    if (!PyArg_ParseTuple(arguments, "ii", &stream, &bytes))
        return NULL;
    return submitted(self, self->has_failed ? 0 : h2.submit_window_update(self->session, 0, stream, bytes));
}

static PyObject *reset(Session *self, PyObject *arguments)
{
    int stream, code;
    if (!PyArg_ParseTuple(arguments, "ii", &stream, &code) || drop_outgoing(self, stream) < 0)
        return NULL;
    return submitted(self, self->has_failed ? 0 : h2.submit_rst_stream(self->session, 0, stream, (uint32_t)code));
}

static PyObject *ping(Session *self, PyObject *unused)
{
    (void)unused;
    return submitted(self, self->has_failed ? 0 : h2.submit_ping(self->session, 0, NULL));
}

static PyObject *announce_goaway(Session *self, PyObject *unused)
{
    (void)unused;
    return submitted(self, self->has_failed ? 0 : h2.submit_shutdown_notice(self->session));
}

static PyObject *goaway(Session *self, PyObject *reason)
{
    char *text;
    Py_ssize_t bytes;
    if (PyBytes_AsStringAndSize(reason, &text, &bytes) < 0)
        return NULL;
    if (self->has_failed)
        return Py_NewRef(Py_None);
    int32_t last = h2.session_get_last_proc_stream_id(self->session);
    return submitted(self, h2.submit_goaway(self->session, 0, last, NO_ERROR, text, (size_t)bytes));
}

static PyObject *is_over(Session *self, PyObject *unused)
{
    (void)unused;
    return PyBool_FromLong(self->has_failed || !(h2.session_want_read(self->session) || h2.session_want_write(self->session)));
}

static PyObject *new_session(PyTypeObject *type, PyObject *arguments, PyObject *named)
{
    (void)named;
    PyObject *events;
    int is_server;
    unsigned window, frame, list, streams;
    if (!PyArg_ParseTuple(arguments, "O!p(IIII)", &PyList_Type, &events, &is_server, &window, &frame, &list, &streams))
        return NULL;
    if (callbacks == NULL)
        return PyErr_Format(PyExc_RuntimeError, "libnghttp2 is not loaded");
    Session *self = (Session *)PyType_GenericAlloc(type, 0);
    if (self == NULL)
        return NULL;
    self->events = Py_NewRef(events), self->is_server = is_server, self->max_list_bytes = list;
    self->frame_left = is_server ? PREFACE_BYTES : 0;
    Setting settings[] = {
        {INITIAL_WINDOW_SIZE, window},
        {MAX_FRAME_SIZE, frame},
        {MAX_HEADER_LIST_SIZE, list},
        {is_server ? MAX_CONCURRENT_STREAMS : ENABLE_PUSH, is_server ? streams : 0},
    };
    void *session;
    int result = (is_server ? h2.session_server_new2 : h2.session_client_new2)(&session, callbacks, self, options[is_server]);
    if (result == 0)
        result = h2.submit_settings(self->session = session, 0, settings, sizeof settings / sizeof *settings);
    if (result == 0)
        result = h2.session_set_local_window_size(session, 0, 0, CONNECTION_WINDOW_BYTES);
    if (result != 0)
        PyErr_SetString(PyExc_ValueError, h2.strerror(result));
    if (result != 0 || (self->outgoing = PyDict_New()) == NULL)
        Py_CLEAR(self);
    return (PyObject *)self;
}

static void free_session(Session *self)
{
    PyTypeObject *type = Py_TYPE((PyObject *)self);
    if (self->session != NULL)
        h2.session_del(self->session); /* this invokes no callbacks */
    Py_XDECREF(self->events);
    Py_XDECREF(self->outgoing);
    PyMem_Free(self->block);
    PyObject_Free(self);
    Py_DECREF(type);
}

/* ---- the library */

static int prepare_options(void *library, int is_server)
{
    if (h2.option_new(&options[is_server]))
        return -1;
    void *made = options[is_server];
    h2.option_set_no_auto_window_update(made, 1);
    h2.option_set_no_closed_streams(made, 1);
    h2.option_set_max_continuations(made, MAX_CONTINUATIONS);
    h2.option_set_stream_reset_rate_limit(made, RESET_BURST, RESETS_PER_SECOND);
    /* nghttp2's checks of HTTP refuse an empty :authority, which gRPC for Go can send. Our server makes its own
       checks. */
    h2.option_set_no_http_messaging(made, is_server);
    /* gRPC allows values that begin or end with a space. Versions without this option do not refuse them. */
    void (*allow_spaces)(void *, int);
    *(void **)&allow_spaces = dlsym(library, "nghttp2_option_set_no_rfc9113_leading_and_trailing_ws_validation");
    if (allow_spaces != NULL)
        allow_spaces(made, 1);
    void (*limit_glitches)(void *, uint64_t, uint64_t); /* exists since 1.67; its default is too low for gRPC */
    *(void **)&limit_glitches = dlsym(library, "nghttp2_option_set_glitch_rate_limit");
    if (limit_glitches != NULL)
        limit_glitches(made, GLITCH_BURST, GLITCHES_PER_SECOND);
    /* Versions after 1.70 fail a connection above 5,000 queued frames. Our own limit grows with the streams. */
    void (*limit_queue)(void *, size_t);
    *(void **)&limit_queue = dlsym(library, "nghttp2_option_set_max_outbound_queue_size");
    if (limit_queue != NULL)
        limit_queue(made, SIZE_MAX);
    return 0;
}

static int prepare(void *library)
{
    void *made;
    if (prepare_options(library, 0) || prepare_options(library, 1) || h2.session_callbacks_new(&made))
        return -1;
    h2.session_callbacks_set_on_begin_headers_callback(made, on_begin_headers);
    h2.session_callbacks_set_on_header_callback(made, on_field);
    h2.session_callbacks_set_on_data_chunk_recv_callback(made, on_data);
    h2.session_callbacks_set_on_frame_recv_callback(made, on_frame);
    h2.session_callbacks_set_on_frame_send_callback(made, on_frame_sent);
    h2.session_callbacks_set_on_frame_not_send_callback(made, on_frame_unsent);
    h2.session_callbacks_set_on_stream_close_callback(made, on_close);
    callbacks = made;
    return 0;
}

#define LOOK_UP(result, name, parameters) \
    if ((*(void **)&h2.name = dlsym(library, "nghttp2_" #name)) == NULL) \
        return PyErr_Format(PyExc_OSError, "%s is too old: it has no nghttp2_" #name, path);

static PyObject *load(PyObject *module, PyObject *arguments)
{
    (void)module;
    const char *path;
    if (!PyArg_ParseTuple(arguments, "s", &path))
        return NULL;
    if (callbacks == NULL) {
        void *library = dlopen(path, RTLD_NOW | RTLD_LOCAL);
        if (library == NULL)
            return PyErr_Format(PyExc_OSError, "%s", dlerror());
        NEEDED_FUNCTIONS(LOOK_UP)
        if (prepare(library) < 0)
            return PyErr_NoMemory();
    }
    return PyUnicode_FromString(h2.version(0)->text);
}

#define METHOD(name, function, kind) {name, (PyCFunction)(void (*)(void))function, kind, "See compiled_session.pyi."}

static PyMethodDef methods[] = {
    METHOD("receive", receive, METH_VARARGS),
    METHOD("output", output, METH_NOARGS),
    METHOD("request", request, METH_O),
    METHOD("respond", respond, METH_VARARGS),
    METHOD("send", send_data, METH_VARARGS),
    METHOD("end", end_stream, METH_VARARGS),
    METHOD("watch_unsent", watch_unsent, METH_O),
    METHOD("window", window, METH_O),
    METHOD("widen", widen, METH_VARARGS),
    METHOD("reset", reset, METH_VARARGS),
    METHOD("ping", ping, METH_NOARGS),
    METHOD("announce_goaway", announce_goaway, METH_NOARGS),
    METHOD("goaway", goaway, METH_O),
    METHOD("is_over", is_over, METH_NOARGS),
    {NULL, NULL, 0, NULL},
};

static PyType_Slot type_slots[] = {
    {Py_tp_new, (void *)new_session}, {Py_tp_dealloc, (void *)free_session}, {Py_tp_methods, methods}, {0, NULL},
};

static PyType_Spec type_spec = {
    "penstock.protocol.http2.compiled_session.Session", sizeof(Session), 0, Py_TPFLAGS_DEFAULT, type_slots,
};

static int fill_module(PyObject *module)
{
    PyObject *type = PyType_FromSpec(&type_spec);
    int result = type == NULL ? -1 : PyModule_AddObjectRef(module, "Session", type);
    Py_XDECREF(type);
    return result;
}

static PyMethodDef functions[] = {METHOD("load", load, METH_VARARGS), {NULL, NULL, 0, NULL}};

static PyModuleDef_Slot slots[] = {{Py_mod_exec, (void *)fill_module}, {0, NULL}};

static struct PyModuleDef definition = {
    PyModuleDef_HEAD_INIT, "compiled_session", "See compiled_session.pyi.", 0, functions, slots, NULL, NULL, NULL,
};

PyMODINIT_FUNC PyInit_compiled_session(void)
{
    return PyModuleDef_Init(&definition);
}
