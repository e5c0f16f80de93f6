/* Python's headers, limited to the stable ABI: one build serves all versions of CPython from 3.15 on. */

#define Py_LIMITED_API 0x030F0000
#include <Python.h>
