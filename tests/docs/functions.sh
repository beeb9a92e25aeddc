# Shell functions for the doc tests. Pages call them from `<!-- test: ... -->` comments.
ip link set lo up 2> /dev/null || true
# CNI keeps address leases in one directory per subnet, which concurrent pages must not share. PID 1 has its own mounts.
[ $$ != 1 ] || { mkdir -p /var/lib/cni && mount -t tmpfs leases /var/lib/cni; } 2> /dev/null || true

# What a reader does in another terminal.
in_background() {
    "$@" >> background.log 2>&1 &
}

# Repeat a command until it succeeds, for about two minutes.
eventually() {
    local deadline=$((SECONDS + 120))
    until "$@" > /dev/null 2>&1; do
        if [ $SECONDS -ge $deadline ]; then
            tail -n 20 ./*.log 2> /dev/null || true
            "$@"
            return
        fi
        sleep 0.3
    done
}

# "Permission denied" also proves that the agent is serving requests.
node_is_ready() { nomadpy node status "$@" 2>&1 | grep -q -i -e ' ready$' -e 'permission denied'; }
await_cluster() { eventually node_is_ready "$@"; }
await_port() { eventually bash -c "exec 3<> /dev/tcp/127.0.0.1/$1"; }

# Three servers and a client on 127.0.1.1 to 127.0.1.4, with the admin's environment loaded. server-1 also runs jobs.
start_cluster() {
    nomadpy cluster init -raw-exec -node server-1 -bind 127.0.1.1 -data-dir server-1
    . server-1/config/admin.env
    local token
    token=$(nomadpy cluster token create -server -t '{{.Token}}')
    nomadpy cluster join -node server-2 -bind 127.0.1.2 -data-dir server-2 "$token"
    nomadpy cluster join -node server-3 -bind 127.0.1.3 -data-dir server-3 "$token"
    nomadpy cluster join -client -raw-exec -node client-1 -bind 127.0.1.4 -data-dir client-1 "$token"
}

# Copy a configuration file to every host of start_cluster, and restart the agents.
configure_cluster() {
    local node
    for node in server-1 server-2 server-3 client-1; do
        cp "$1" $node/config/
        kill "$(cat $node/agent.lock)"
        flock $node/agent.lock true
        setsid -f nomadpy agent -config "$PWD/$node/config" >> $node/agent.log 2>&1
    done
    for node in 1 2 3 4; do await_cluster -address https://127.0.1.$node:4646; done
}

# Publish a key on loopback, point the auth method in file $1 at it, and print a token as a CI system would sign it.
act_as_ci_system() {
    mkdir ci
    sed -i 's|https://ci.example.com/jwks|http://127.0.0.1:8766/jwks|' "$1"
    in_background python3 -m http.server 8766 --bind 127.0.0.1 --directory ci
    await_port 8766
    .venv/bin/python - <<'END'
import json, time, jwt
from cryptography.hazmat.primitives.asymmetric import rsa

key = rsa.generate_private_key(65537, 2048)
with open("ci/jwks", "w") as file:
    json.dump({"keys": [jwt.algorithms.RSAAlgorithm.to_jwk(key.public_key(), as_dict=True)]}, file)
now = int(time.time())
claims = {"iss": "https://ci.example.com", "aud": "nomad", "iat": now, "exp": now + 600}
print(jwt.encode(claims | {"project": "shop/web", "protected": True}, key, algorithm="RS256"))
END
}

# An S3 server on loopback with this bucket, and the environment that selects it.
start_bucket() {
    export AWS_ENDPOINT_URL=http://127.0.0.1:9000 AWS_ACCESS_KEY_ID=EXAMPLE AWS_SECRET_ACCESS_KEY=EXAMPLE
    in_background moto_server -H 127.0.0.1 -p 9000
    eventually curl -sf -X PUT "$AWS_ENDPOINT_URL/$1"
}

create_volume() {
    printf 'name = "%s"\nplugin_id = "mkdir"\ncapability {\naccess_mode = "single-node-writer"\nattachment_mode = "file-system"\n}\n' "$1" > volume.hcl
    eventually nomadpy volume create volume.hcl
}

has_three_voters() { nomadpy operator autopilot health | grep -q 'FailureTolerance = 1'; }

# A real Vault development server on its default port, with its command and root token in the environment.
start_vault() {
    PATH=$PATH:$(dirname "$(cd "$(python -c 'import nomadpy; print(nomadpy.__path__[0])')/.." && python -c 'from tests.support.partners import partner; print(partner("vault"))')")
    export VAULT_ADDR=http://127.0.0.1:8200 VAULT_TOKEN=root
    in_background vault server -dev -dev-listen-address=127.0.0.1:8200 -dev-root-token-id=root -dev-no-store-token
    eventually vault kv put secret/ready is=true
}

# One host with the cluster network and its own Docker, which has a stand-in for debian:trixie-slim.
start_docker_host() {
    ip link add lan type bridge && ip address add 192.0.2.11/24 dev lan
    ip link set lan up && ip route add default dev lan
    # PID 1 has its own mounts.
    [ $$ = 1 ] && mount -t tmpfs -o mode=755 run /run && mount --make-rshared / || return
    unset DOCKER_HOST
    in_background dockerd --data-root /run/docker-data --exec-opt native.cgroupdriver=cgroupfs
    eventually docker info
    docker import "$(python -c 'import sys; print(sys.prefix)')/partners/postgres-base.tar" debian:trixie-slim
    nomadpy cluster init -node node-1 -bind 192.0.2.11 -data-dir node
    . node/config/admin.env
    nomadpy network enable -allow-unencrypted
    eventually sh -c 'nomadpy node status -self -verbose | grep -q cluster.backend'
}

use_helm() { PATH="${NOMADPY_PARTNERS:-$(python -c 'import sys; print(sys.prefix)')/partners}/helm/bin:$PATH"; }

# Like start_bucket, with a server that checks signatures. Its objects are directories below minio/.
start_minio() {
    export AWS_ENDPOINT_URL=http://127.0.0.1:9000 AWS_ACCESS_KEY_ID=example-key AWS_SECRET_ACCESS_KEY=example-secret
    mkdir -p "minio/$1"
    in_background env HOME="$PWD" MINIO_ROOT_USER=$AWS_ACCESS_KEY_ID MINIO_ROOT_PASSWORD=$AWS_SECRET_ACCESS_KEY MINIO_UPDATE=off MINIO_BROWSER=off \
        "$(python -c 'import sys; print(sys.prefix)')/partners/minio/bin/minio" server --address 127.0.0.1:9000 minio
    eventually curl -sf "$AWS_ENDPOINT_URL/minio/health/cluster"
}

# After start_docker_host: stand-ins for the public images of docs/examples/shop. The one for Redis only counts.
build_shop_images() {
    docker tag debian:trixie-slim python:3.15-slim
    mkdir redis
    cat > redis/redis-server <<'END'
#!/usr/bin/python3
import itertools, signal, socket, sys

signal.signal(signal.SIGTERM, lambda *_: sys.exit())
listener, visits = socket.create_server(("", 6379)), itertools.count(1)
while True:
    with listener.accept()[0] as connection:
        if connection.recv(100):
            connection.sendall(b":%d\r\n" % next(visits))
END
    chmod +x redis/redis-server
    printf 'FROM debian:trixie-slim\nCOPY redis-server /usr/bin/\nEXPOSE 6379\n' > redis/Dockerfile
    docker build -t redis:7 redis
}
