#!/bin/sh -eu
# Only the source package has the tests.
python3 -m pip download --quiet --no-deps --no-binary=py-consul py-consul==1.8.0
mkdir source
tar -xzf py_consul-*.tar.gz --strip-components=1 -C source
