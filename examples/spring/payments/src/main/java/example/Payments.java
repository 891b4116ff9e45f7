package example;

import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.cloud.client.loadbalancer.LoadBalancerInterceptor;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.RestController;
import org.springframework.web.client.RestClient;

/** Registers through Spring Cloud Consul. */
@SpringBootApplication
@RestController
public class Payments {
    private final RestClient client;

    Payments(LoadBalancerInterceptor loadBalancer) {
        // The load balancer replaces the service name in a URL with the address of an instance.
        this.client = RestClient.builder().requestInterceptor(loadBalancer).build();
    }

    @GetMapping("/hello")
    String hello() {
        return "Hello from payments\n";
    }

    @GetMapping("/others")
    String others() {
        return Stream.of("http://orders/hello", "http://inventory/hello")
                .map(url -> client.get().uri(url).retrieve().body(String.class))
                .collect(Collectors.joining());
    }

    public static void main(String[] arguments) {
        SpringApplication.run(Payments.class, arguments);
    }
}
