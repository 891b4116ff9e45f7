#!/bin/sh -eu
npm install --silent --no-audit --no-fund --ignore-scripts --prefix=. consul@2.0.1
