package main

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
)

// quorate is the HTTP address of each node.
type quorate []string

// A balancer uses the nodes in turn, as the drivers of the other systems do.
type balancer struct {
	nodes []string
	turn  atomic.Uint32
}

func newBalancer(nodes []string) *balancer { return &balancer{nodes: nodes} }

func (b *balancer) send(request func(node string) error) error {
	return request(b.nodes[int(b.turn.Add(1))%len(b.nodes)])
}

var httpClient = http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 1000}, Timeout: requestDeadline}

// call sends an HTTP request, with headers as names and values. It returns the response's headers and body.
func call(method, url, body string, headers ...string) (http.Header, string, error) {
	request, err := http.NewRequest(method, "http://"+url, strings.NewReader(body))
	if err != nil {
		return nil, "", err
	}
	for ; len(headers) > 0; headers = headers[2:] {
		request.Header.Set(headers[0], headers[1])
	}
	response, err := httpClient.Do(request)
	if err != nil {
		return nil, "", err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	switch status := response.StatusCode; {
	case status == 429 || status >= 500:
		return nil, "", fmt.Errorf("HTTP %d %s", status, text)
	case status >= 300:
		return nil, "", fmt.Errorf("%w: HTTP %d %s", errWrongResult, status, text)
	}
	return response.Header, string(text), err
}

// readPage decodes one page of a listing with values, and returns its number of keys.
func readPage(nodes *balancer, bucket, query string) (int, error) {
	var page struct {
		Keys []struct {
			Values []struct {
				Value string `json:"value"`
			}
		}
	}
	err := nodes.send(func(node string) error {
		_, body, err := call("GET", node+"/v1/buckets/"+bucket+"/keys?values=true&compact=true&"+query, "")
		if err != nil {
			return err
		}
		return json.Unmarshal([]byte(body), &page)
	})
	return len(page.Keys), err
}

func (nodes quorate) prepare() error {
	for index, node := range nodes {
		for bucket, settings := range map[string]string{"timelines": `{"mode":"lww","group_by":"/"}`, "orders": `{"mode":"lww"}`} {
			url := node + "/v1/buckets/" + bucket
			_, found, err := call("GET", url, "")
			if err == nil && !strings.Contains(found, `"lww"`) {
				if index > 0 {
					return fmt.Errorf("%s does not know the bucket %s", node, bucket)
				}
				_, _, err = call("PUT", url, settings)
			}
			if err != nil {
				return err
			}
		}
		if _, _, err := call("PUT", node+"/v1/kv/timelines/ready?w=all", "yes"); err != nil {
			return err
		}
	}
	return nil
}

// quorateRecords are in a bucket with default settings. A put has the headers that the shipped clients send.
type quorateRecords struct{ *balancer }

func (nodes quorate) openRecords() (records, error) { return quorateRecords{newBalancer(nodes)}, nil }

func (db quorateRecords) get(key string) (value []byte, version string, err error) {
	err = db.send(func(node string) error {
		header, body, err := call("GET", node+"/v1/kv/records/"+key, "")
		value, version = []byte(body), header.Get("Quorate-Context")
		return err
	})
	return value, version, err
}

func (db quorateRecords) put(key string, value []byte, version, requestID string) error {
	headers := []string{"Idempotency-Key", requestID, "Quorate-Attempt", "first", "Content-Type", "application/octet-stream"}
	query := "?overwrite=true"
	if version != "" {
		headers, query = append(headers, "Quorate-Context", version), ""
	}
	return db.send(func(node string) error {
		_, _, err := call("PUT", node+"/v1/kv/records/"+key+query, string(value), headers...)
		return err
	})
}
