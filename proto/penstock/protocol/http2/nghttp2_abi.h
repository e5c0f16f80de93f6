/* The part of libnghttp2's binary interface (libnghttp2.so.14) that compiled_session.c uses.

   It is declared here so that Penstock builds where the library's headers are not installed. The numbers of frames,
   flags, settings and error codes are those of RFC 9113. */

#include <stddef.h>
#include <stdint.h>
#include <sys/types.h>

enum { FRAME_DATA = 0, FRAME_HEADERS = 1, FRAME_SETTINGS = 4, FRAME_PING = 6, FRAME_GOAWAY = 7 };
enum { FLAG_END_STREAM = 1, FLAG_ACK = 1 };
enum { ENABLE_PUSH = 2, MAX_CONCURRENT_STREAMS, INITIAL_WINDOW_SIZE, MAX_FRAME_SIZE, MAX_HEADER_LIST_SIZE };
enum { NO_ERROR = 0, PROTOCOL_ERROR = 1, INTERNAL_ERROR = 2, ENHANCE_YOUR_CALM = 11 };
enum { DATA_EOF = 1, DATA_NO_END_STREAM = 2 };
enum { DEFERRED = -508, STREAM_FAILURE = -521, TOO_LARGE = -522, FATAL = -900, SESSION_FAILURE = -902 };

typedef struct {
    int age, number;
    const char *text;
} Version;

/* Every kind of frame begins with this. */
typedef struct {
    size_t length;
    int32_t stream;
    uint8_t type, flags, reserved;
} Frame;

typedef struct {
    const char *name, *value;
    size_t name_bytes, value_bytes;
    uint8_t flags;
} Field;

typedef struct {
    int32_t id;
    uint32_t value;
} Setting;

typedef struct {
    void *source;
    ssize_t (*read)(void *, int32_t, char *, size_t, uint32_t *, void *, void *);
} Provider;

typedef int (*OnFrame)(void *, const Frame *, void *);
typedef int (*OnUnsent)(void *, const Frame *, int, void *);
typedef int (*OnField)(void *, const Frame *, const char *, size_t, const char *, size_t, uint8_t, void *);
typedef int (*OnData)(void *, uint8_t, int32_t, const char *, size_t, void *);
typedef int (*OnClose)(void *, int32_t, uint32_t, void *);

/* Each row has the result type, the name without "nghttp2_", and the parameters. The two functions that limit resets
   and CONTINUATION frames are required too: a library without them is open to known floods. */
#define NEEDED_FUNCTIONS(F) \
    F(const Version *, version, (int)) \
    F(const char *, strerror, (int)) \
    F(int, option_new, (void **)) \
    F(void, option_set_no_auto_window_update, (void *, int)) \
    F(void, option_set_no_closed_streams, (void *, int)) \
    F(void, option_set_no_http_messaging, (void *, int)) \
    F(void, option_set_max_continuations, (void *, size_t)) \
    F(void, option_set_stream_reset_rate_limit, (void *, uint64_t, uint64_t)) \
    F(int, session_callbacks_new, (void **)) \
    F(void, session_callbacks_set_on_begin_headers_callback, (void *, OnFrame)) \
    F(void, session_callbacks_set_on_header_callback, (void *, OnField)) \
    F(void, session_callbacks_set_on_data_chunk_recv_callback, (void *, OnData)) \
    F(void, session_callbacks_set_on_frame_recv_callback, (void *, OnFrame)) \
    F(void, session_callbacks_set_on_frame_send_callback, (void *, OnFrame)) \
    F(void, session_callbacks_set_on_frame_not_send_callback, (void *, OnUnsent)) \
    F(void, session_callbacks_set_on_stream_close_callback, (void *, OnClose)) \
    F(int, session_server_new2, (void **, const void *, void *, const void *)) \
    F(int, session_client_new2, (void **, const void *, void *, const void *)) \
    F(void, session_del, (void *)) \
    F(ssize_t, session_mem_recv, (void *, const char *, size_t)) \
    F(ssize_t, session_mem_send, (void *, const char **)) \
    F(int, session_want_read, (void *)) \
    F(int, session_want_write, (void *)) \
    F(int, session_resume_data, (void *, int32_t)) \
    F(int, session_consume_connection, (void *, size_t)) \
    F(int32_t, session_get_stream_local_window_size, (void *, int32_t)) \
    F(int, session_set_local_window_size, (void *, uint8_t, int32_t, int32_t)) \
    F(int, session_get_stream_remote_close, (void *, int32_t)) \
    F(int32_t, session_get_last_proc_stream_id, (void *)) \
    F(size_t, session_get_outbound_queue_size, (void *)) \
    F(int, submit_settings, (void *, uint8_t, const Setting *, size_t)) \
    F(int32_t, submit_request, (void *, const void *, const Field *, size_t, const Provider *, void *)) \
    F(int, submit_response, (void *, int32_t, const Field *, size_t, const Provider *)) \
    F(int, submit_trailer, (void *, int32_t, const Field *, size_t)) \
    F(int, submit_rst_stream, (void *, uint8_t, int32_t, uint32_t)) \
    F(int, submit_window_update, (void *, uint8_t, int32_t, int32_t)) \
    F(int, submit_ping, (void *, uint8_t, const uint8_t *)) \
    F(int, submit_shutdown_notice, (void *)) \
    F(int, submit_goaway, (void *, uint8_t, int32_t, uint32_t, const char *, size_t))
