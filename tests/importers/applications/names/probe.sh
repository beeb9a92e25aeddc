#!/bin/sh
echo
for name in key_store main_store store.internal.example; do
  echo "$name $(wget -qO- "http://$name:$((6999 + 1))/")"
done
