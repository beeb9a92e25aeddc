#!/bin/sh
echo
wget -qO- http://web/who http://web/
