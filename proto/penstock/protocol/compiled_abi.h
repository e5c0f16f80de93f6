/* Python's headers, limited to the stable ABI: one build serves all versions of CPython from 3.11 on.

   Later headers make code that fails in earlier versions even so. Therefore no module may use
   - the macros that return None, True or False: from 3.12 on they count no reference. Use Py_NewRef;
   - formats with a length (y#, s#): from 3.13 on they go to functions that refuse them in 3.11 and 3.12. */

#define Py_LIMITED_API 0x030B0000
#include <Python.h>
