<?xml version="1.0" encoding="UTF-8"?>
<!-- Lists the jars of Kafka's tools and of Kafka Streams, for `mvn dependency:copy-dependencies`. Nothing is built. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <parent>
    <groupId>penstock.benchmarks</groupId>
    <artifactId>kafka-jars</artifactId>
    <version>1</version>
    <relativePath>../peers/kafka/pom.xml</relativePath>
  </parent>
  <artifactId>programs</artifactId>
  <packaging>pom</packaging>
  <dependencies>
    <dependency>
      <groupId>org.apache.kafka</groupId>
      <artifactId>kafka-tools</artifactId>
      <version>${kafka.version}</version>
    </dependency>
    <dependency>
      <groupId>org.apache.kafka</groupId>
      <artifactId>kafka-streams</artifactId>
      <version>${kafka.version}</version>
    </dependency>
  </dependencies>
</project>
