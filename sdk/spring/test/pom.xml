<!-- An application with nothing but the starter, and thus without Kafka and JPA. Pass -Dboot=VERSION. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>tests</groupId>
  <artifactId>app</artifactId>
  <version>1</version>
  <packaging>pom</packaging>
  <dependencyManagement>
    <dependencies>
      <dependency>
        <groupId>org.springframework.boot</groupId>
        <artifactId>spring-boot-dependencies</artifactId>
        <version>${boot}</version>
        <type>pom</type>
        <scope>import</scope>
      </dependency>
    </dependencies>
  </dependencyManagement>
  <dependencies>
    <dependency>
      <groupId>sequential-inbox</groupId>
      <artifactId>sequential-inbox-spring-boot-starter</artifactId>
      <version>0.8.0</version>
    </dependency>
  </dependencies>
</project>
