# Reports a TaskRun to the journal in directory $1, and exits with the code that it reads from its pipe there.
id=$NOMAD_ALLOC_ID-$$ journal=$1/journal
own=$NOMAD_TASK_DIR/disk shared=$NOMAD_ALLOC_DIR/data/disk
write() { printf %s "$1" >>"$own"; printf %s "$1" >>"$shared"; }

mkfifo "$1/$id"
exec 3<>"$1/$id"
for name in HUP INT QUIT TERM USR1 USR2; do
    trap "echo signal $id SIG$name >>$journal" $name
done
write ""
read -r disk <"$own"
read -r shared_disk <"$shared"
[ "$disk" = "$shared_disk" ] || disk=$disk/$shared_disk
write "$VERSION"
echo "start $id $NOMAD_JOB_ID $NOMAD_ALLOC_INDEX ${NOMAD_DC#d} $VERSION $disk" >>"$journal"
code=$BROKEN
until [ "$code" ]; do read -r code <&3; done
write .
echo "exit $id $code" >>"$journal"
exit "$code"
