/* Python's headers, limited to the stable ABI: one build serves all versions of CPython from 3.14 on. */

#define Py_LIMITED_API 0x030E0000
#include <Python.h>
