package example;

import org.apache.dubbo.config.ProtocolConfig;
import org.apache.dubbo.config.RegistryConfig;
import org.apache.dubbo.config.ServiceConfig;
import org.apache.dubbo.config.bootstrap.DubboBootstrap;

/** Exports a greeter that names its port. The arguments are the registry's URL and that port. */
public class Provider {
    public static void main(String[] arguments) {
        int port = Integer.parseInt(arguments[1]);
        var service = new ServiceConfig<Greeter>();
        service.setInterface(Greeter.class);
        service.setRef(name -> name + " from " + port);
        DubboBootstrap.getInstance()
                .application("greeter")
                .registry(new RegistryConfig(arguments[0]))
                .protocol(new ProtocolConfig("dubbo", port))
                .service(service)
                .start()
                .await();
    }
}
