// Send a GET and then a POST on one connection, and print the POST's status and protocol.
//
//	go run post.go URL ADDRESS VERSION
package main

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
)

func main() {
	url, address, version := os.Args[1], os.Args[2], os.Args[3]
	client := http.Client{Transport: &http.Transport{
		ForceAttemptHTTP2: version == "2",
		TLSClientConfig:   &tls.Config{InsecureSkipVerify: true},
		DialContext: func(_ context.Context, network, _ string) (net.Conn, error) {
			return net.Dial(network, address)
		},
	}}
	response, err := client.Get(url + "/")
	if err == nil {
		io.Copy(io.Discard, response.Body)
		response, err = client.Post(url+"/drop", "text/plain", strings.NewReader("order"))
	}
	if err != nil {
		fmt.Println(err)
		return
	}
	fmt.Println(response.StatusCode, strings.TrimSuffix(response.Proto[len("HTTP/"):], ".0"))
}
