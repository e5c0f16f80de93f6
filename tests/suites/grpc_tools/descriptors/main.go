// Writes the messages and services of gRPC's interoperability tests into a file, as a FileDescriptorSet.
package main

import (
	"log"
	"os"

	interop "google.golang.org/grpc/interop/grpc_testing"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/types/descriptorpb"
)

func main() {
	data, err := proto.Marshal(&descriptorpb.FileDescriptorSet{File: []*descriptorpb.FileDescriptorProto{
		protodesc.ToFileDescriptorProto(interop.File_grpc_testing_empty_proto),
		protodesc.ToFileDescriptorProto(interop.File_grpc_testing_messages_proto),
		protodesc.ToFileDescriptorProto(interop.File_grpc_testing_test_proto),
	}})
	if err == nil {
		err = os.WriteFile(os.Args[1], data, 0o644)
	}
	if err != nil {
		log.Fatal(err)
	}
}
