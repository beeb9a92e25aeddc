"""Access log lines in the format that tests/agent/ingress/test_access_log.py gets from HAProxy."""


def line(time_s, path="/", status=200, ms=3, service="web", namespace="default", client="10.0.0.9"):
    return (
        f"{client} [02/Jan/2027:16:49:45.042] route:{namespace}:{service}:0/one:stable:cba94d29 {status} 492 {ms} "
        f'---- GET "a.example.org" "{path}" HTTP/1.1 {ms} - - {int(time_s * 1000)}'
    ).encode()
