// Command cloud makes links and disks slow, on kernels without netem and dm-delay too. It prints a line when it is
// ready.
//
//	cloud link DELAY PORT...                       relays 127.0.0.2:PORT to 127.0.0.1:PORT, each way after DELAY
//	cloud disk DELAY BYTES_PER_SECOND IMAGE FOLDER serves IMAGE as FOLDER/disk, where each flush takes DELAY
package main

import (
	"fmt"
	"log"
	"net"
	"os"
	"strconv"
	"time"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	switch args := os.Args[1:]; {
	case len(args) > 2 && args[0] == "link":
		for _, port := range args[2:] {
			go relay(must(net.Listen("tcp", "127.0.0.2:"+port)), "127.0.0.1:"+port, must(time.ParseDuration(args[1])))
		}
		fmt.Println("ready")
		select {}
	case len(args) == 5 && args[0] == "disk":
		server := serveDisk(must(time.ParseDuration(args[1])), must(strconv.Atoi(args[2])), args[3], args[4])
		fmt.Println("ready")
		server.Wait()
	default:
		log.Fatal("usage: cloud link DELAY PORT... | cloud disk DELAY BYTES_PER_SECOND IMAGE FOLDER")
	}
}
